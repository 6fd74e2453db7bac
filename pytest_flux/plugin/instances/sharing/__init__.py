"""Instances that outlive one test: the pool, state restoration, and the registry of kept instances."""
