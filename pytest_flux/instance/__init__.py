"""A running instance as a Python object. This package does not depend on pytest."""
