"""Jobs of other users, and background loads."""
