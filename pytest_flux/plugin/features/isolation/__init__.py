"""Keep a suite away from the user's own Flux: an enclosing allocation, and the system instance."""
