"""Commands that run other programs outside of jobs."""
