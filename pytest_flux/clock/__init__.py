"""Virtual time as programs see it: the instance's clock, and ``follow()`` with its patches.

The broker's side is in ``embedded/broker/clock/``. Processes that join the clock import this package when they start,
so the modules that they need import little.
"""
