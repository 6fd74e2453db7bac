"""Virtual time as a test sees it: the instance's clock, and ``follow()`` with its patches."""
