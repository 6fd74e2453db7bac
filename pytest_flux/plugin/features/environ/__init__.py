"""Decide which Flux the code of a test finds by itself: the test's instance, and never the user's own."""
