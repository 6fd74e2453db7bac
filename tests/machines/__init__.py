"""Instances on machines that differ from ours: paths, time zones, locales, shells and users."""
