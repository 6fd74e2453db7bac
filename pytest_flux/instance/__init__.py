"""A running instance as a Python object: ``FluxInstance`` with its settings, jobs, stand-ins and faults.

Nothing here depends on pytest, so ``pytest_flux.start()`` works in any program.
"""
