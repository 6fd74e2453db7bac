"""Whose process is this? All code that searches for processes in order to end them asks here.

* ``rule``: which processes belong to a test, a fixture or a call of ``run()``.
* ``paths``: which instance a socket or a job's directory belongs to.
* ``of_instance``: which processes the launcher ends together with an instance.
* ``process``: how to signal them, although process ids are reused.
* ``hung_exit``: the last resort for children that keep Python from exiting.

``docs/architecture/ownership.rst`` lists the proof of ownership behind every signal that we send.
"""
