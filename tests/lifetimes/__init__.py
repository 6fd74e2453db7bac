"""Generated projects whose fixtures and tests start, stop and restart instances. See CONTRIBUTING.rst."""
