"""The pool of a process's instances, their restoration between tests, and the registry of kept instances."""
