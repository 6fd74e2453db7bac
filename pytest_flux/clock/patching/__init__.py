"""Replace the clocks and waits of Python and its libraries in a process that follows the clock."""
