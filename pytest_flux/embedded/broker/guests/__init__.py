"""Guests of a system instance: their rights, their login node and their banks. Loaded only if a site has them."""
