"""Commands that start and stop an instance."""
