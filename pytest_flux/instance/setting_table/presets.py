"""The values of ``flux_preset``."""

PRESETS: dict[str, dict[str, object]] = {
    "recommended": {
        "embed_sites": True,
        "pedantic": True,
        "stall_timeout": 60,
        "findings": (
            "error:endless-here-document",
            "error:missed-fault",
            "error:needs-owner",
            "error:not-portable",
            "error:ran-in-tmp",
            "error:stand-in-bypassed",
        ),
    },
    "none": {},
}
