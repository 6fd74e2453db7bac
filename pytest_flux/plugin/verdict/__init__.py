"""Decide the outcome of a test from the facts that other parts of the plugin contribute."""
