"""A project as a user would write it. ``running.py`` makes a copy for each bug."""
