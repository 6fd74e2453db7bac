"""Collect the findings of each test (``findings/``), and show them."""
