"""Get an instance for a test or fixture, and release it afterwards."""
