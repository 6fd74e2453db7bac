"""The settings of a run and of a test: their declaration, their sources and their precedence."""
