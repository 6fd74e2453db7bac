"""A site with a management node, a login node and two queues."""

from pathlib import Path

SITE = """
[access]
allow-guest-user = true
allow-root-owner = true

[bootstrap]
hosts = [{ host = "mgmt1" }, { host = "login1" }, { host = "node[1-4]" }]

[resource]
exclude = "mgmt1,login1"
config = [
    { hosts = "mgmt1,login1,node[1-4]", cores = "0-1" },
    { hosts = "node1", properties = ["debug"] },
    { hosts = "node[2-4]", properties = ["batch"] },
]

[policy.jobspec.defaults.system]
queue = "batch"
duration = "30m"

[queues.debug]
requires = ["debug"]
policy.limits.duration = "1h"

[queues.batch]
requires = ["batch"]
"""


def write_site(directory: Path, text: str = SITE) -> Path:
    path = directory / "site.toml"
    path.write_text(text)
    return path
