"""The embedded broker. ``main`` starts it, and ``broker`` assembles it from the subpackages."""
