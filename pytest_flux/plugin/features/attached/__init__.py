"""Tell our jobs from the user's own, in an instance from ``--flux-uri`` or ``--flux-attach``."""
