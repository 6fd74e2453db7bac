"""The checks of a release: its version, its build, and the tests that CI leaves out."""
