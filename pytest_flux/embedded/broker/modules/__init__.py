"""Broker modules: the table of built-in ones, and external ones that run in their own process."""
