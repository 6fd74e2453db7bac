"""Stand-ins for programs that are not installed, or that take too long to run in a test."""
