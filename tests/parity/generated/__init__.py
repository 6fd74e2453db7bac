"""Generated inputs, which embedded and real brokers must answer alike."""
