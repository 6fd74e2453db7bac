"""``flux-start``: start the brokers of an instance, supervise them, and clean up."""
