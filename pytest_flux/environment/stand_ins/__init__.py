"""Stand-ins as other processes see them. ``instance/programs/`` is the side of the test."""
