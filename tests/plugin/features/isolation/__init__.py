"""Runs of pytest beside the user's own Flux: inside an allocation, and on a login node."""
