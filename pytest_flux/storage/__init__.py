"""Data on disk: the SQLite content store, dump archives and their codecs, and salvage of damaged statedirs."""
