"""``--flux-verify``: fail a test if a real Flux disagrees with the embedded broker about its submissions."""
