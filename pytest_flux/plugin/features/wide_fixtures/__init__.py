"""Notices for tests that behave differently because a fixture has a wider scope than ``function``."""
