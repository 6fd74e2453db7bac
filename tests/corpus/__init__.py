"""A corpus of wrong tests: a small tool, its tests, and planted bugs that those tests must catch."""
