"""Optional features. Each has a row in ``plugin/activation.py``, and is called only through hooks."""
