"""Generated projects whose fixtures and tests start, stop and restart instances. See docs/maintaining/corpus.rst."""
