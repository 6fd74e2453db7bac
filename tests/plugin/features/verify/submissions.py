"""Submissions as an embedded broker records them."""

import json

from pytest_flux.client.jobspec import from_command
from pytest_flux.plugin.features.verify.site import Site
from pytest_flux.plugin.features.verify.submissions import Submission
from pytest_flux.protocol.signed_jobspec import sign_none


def make_submission(command=("true",), *, policy=None, system=(), **changes):
    """``system`` changes the system attributes of the jobspec, and ``changes`` the entry of the log."""
    jobspec = from_command(list(command))
    jobspec["attributes"]["system"].update(system)
    request = {"J": sign_none(json.dumps(jobspec).encode(), 0), "urgency": 16, "flags": 0}
    entry = {"request": json.dumps(request), "role": "owner", "leniencies": [], "age": 0, "time_left": 0}
    entry |= {"error": "", "parents": "", "log": "", "jobid": 1, **changes}
    return Submission(json.dumps(entry), Site({}, None, "a", policy, has_banks=False))
