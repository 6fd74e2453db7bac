"""Fault injection: the kinds of faults, the injector that causes them, and random days.

``FluxInstance.faults`` creates the injector, so this folder lies below ``instance/`` and receives its instance as an
argument. Users import from ``pytest_flux.faults``.
"""
