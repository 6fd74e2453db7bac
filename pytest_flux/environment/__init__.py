"""The variables and search paths that the programs and jobs of an instance inherit."""
