"""The schedulers that an instance can be started with, as the launcher and the embedded broker both name them."""

VARIABLE = "PYTEST_FLUX_SCHEDULER"
"""The environment variable that passes the choice to brokers, and from them to nested instances."""

RESOURCE, FEASIBILITY, QMANAGER = FLUXION_MODULES = (
    "sched-fluxion-resource",
    "sched-fluxion-feasibility",
    "sched-fluxion-qmanager",
)
"""Fluxion's modules, in the order in which they are loaded. Each reads the configuration table of its name."""

OPTIONS_VARIABLES = {
    RESOURCE: "FLUXION_RESOURCE_OPTIONS",
    FEASIBILITY: "FLUXION_RESOURCE_OPTIONS",
    QMANAGER: "FLUXION_QMANAGER_OPTIONS",
}
"""The environment variable with the arguments that each module gets when the instance starts."""
