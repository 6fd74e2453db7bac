"""``--flux-environ``: put tests inside an instance, so that code that knows nothing of the plugin finds it."""
