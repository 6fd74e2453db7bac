"""The environment variables that tell a process which fake node it runs on.

All fake nodes share this machine, so the operating system cannot tell. The job shell sets the variables for its
tasks. Nested brokers, ``flux getattr`` and the ``hostname`` command of fake nodes read them.
"""

HOST = "PYTEST_FLUX_FAKE_HOST"
"""The host name of the node."""

RANK = "PYTEST_FLUX_FAKE_RANK"
"""The rank of the node in the instance that started the task."""
