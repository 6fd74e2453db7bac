"""Compare the plugin with an earlier release. ``__main__.py`` describes the command."""
