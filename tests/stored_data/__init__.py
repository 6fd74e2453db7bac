"""Dumps, statedirs and kept directories that earlier versions wrote. They must always open whole."""
