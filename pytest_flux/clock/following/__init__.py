"""The time and the waits of one process that follows the clock."""
