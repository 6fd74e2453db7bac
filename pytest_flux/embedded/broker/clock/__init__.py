"""The brokers' side of virtual time: agreeing on the time, and the ``clock`` service."""
