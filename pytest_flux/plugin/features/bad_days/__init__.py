"""``--flux-bad-days``: rerun tests with randomly generated faults."""
