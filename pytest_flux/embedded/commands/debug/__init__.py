"""`flux debug`: checks of the state of an instance."""
