"""The overlay network, which connects the brokers in a tree."""
