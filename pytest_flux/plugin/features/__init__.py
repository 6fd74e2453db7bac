"""Optional features. Each is a plugin of its own, which ``plugin/activation.py`` registers."""
