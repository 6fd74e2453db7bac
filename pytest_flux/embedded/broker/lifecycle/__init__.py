"""A broker's state machine, and the programs and records that go with startup and shutdown."""
