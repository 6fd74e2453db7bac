"""Commands that inspect or configure a running broker."""
