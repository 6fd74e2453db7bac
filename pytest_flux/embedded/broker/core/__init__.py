"""The base of every service: routing, local clients, flow control, attributes, configuration and log."""
