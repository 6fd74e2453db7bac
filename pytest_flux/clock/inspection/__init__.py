"""Inspect processes and threads through /proc, to find out what holds the clock."""
