"""The steps that a broker can hold back. ``tracker`` explains each race."""

SCHEDULE, START, OUTPUT, RELEASE = "schedule", "start", "output", "release"
SERVICES, GROUPS, LOSS = "services", "groups", "loss"

# These windows hold back an answer, not a step.
EVENTLOG, KVS = "eventlog", "kvs"

OF_JOBS = (SCHEDULE, START, OUTPUT, RELEASE, EVENTLOG)

OUTPUT_BATCH = 0.5
"""The seconds for which flux-core's shell collects output by default."""
