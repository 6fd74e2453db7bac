"""Compare the plugin with an earlier release on generated projects. ``__main__.py`` describes the command."""
