"""The kinds of faults, and the injector that causes them in a running instance.

Everything here takes the instance as a parameter, so that ``FluxInstance.faults`` can import it. The public names,
and the days that start an instance themselves, are in ``faults/``.
"""
