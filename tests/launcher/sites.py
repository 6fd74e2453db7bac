"""The configuration of a small site, with its nodes and queues."""

NODES = """\
[[resource.config]]
hosts = "debug[1-2]"
cores = "0-3"
properties = ["debug"]

[[resource.config]]
hosts = "gpu[1-100]"
cores = "0-63"
gpus = "0-3"
properties = ["gpu"]
"""
QUEUES = """\
[queues.debug]
requires = ["debug"]
policy.limits.duration = "30m"

[queues.gpu]
requires = ["gpu"]

[policy.jobspec.defaults.system]
queue = "debug"
duration = "10m"
"""
SITE = f"{NODES}\n{QUEUES}"
