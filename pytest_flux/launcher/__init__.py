"""``flux-start``: start the brokers of an instance, supervise them, and clean up.

The instances of tests use the same code, through ``detached.py`` and ``forkserver.py``.
"""
