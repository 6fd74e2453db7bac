"""The run directory and the statedir of an instance: create them, and remove only what is ours."""
