"""Move the clock of an instance from the process of the test."""
