"""Record each submission, even a rejected one, for ``plugin/features/verify/submissions.py`` to read.

A line is ``site KEY JSON`` or ``job KEY JSON``. A job was submitted to the site with the same key.
"""

from __future__ import annotations

import json
import math
import os
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded import pedantic
from pytest_flux.environment import scratch, site_environ
from pytest_flux.protocol import job_spool
from pytest_flux.protocol.message import ROLE_WATCHED
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.protocol.resource_set import ResourceSet


class SubmissionLog:
    """Appends to a file that the test's instance shares with all nested ones, if the plugin has created it."""

    def __init__(self, manager: JobManager, attributes: Attributes) -> None:
        self._manager = manager
        self._attributes = attributes
        parent = attributes.get("parent-uri")
        directory = scratch.find_spools(os.environ if parent else {}, parent or attributes.get("local-uri") or "")
        self._path = f"{os.path.dirname(directory)}/{job_spool.SUBMISSIONS}"
        self._encoded: tuple[ResourceSet | None, dict[str, Any] | None] = None, None
        self._site: dict[str, Any] = {}
        self._key = ""
        self._size = 0

    def record(self, request: Request, *, jobid: int | None = None, error: str = "") -> None:
        """Record a request to ``job-ingest.submit``, with the id of its job or the reason for its rejection."""
        if request.message.userid in SIMULATED_USERIDS or not os.access(self._path, os.W_OK):
            return
        now, end = self._manager.clock.time(), self._manager.update.instance_end
        entry = {
            "request": request.message.text(),
            "role": self._role_of(request),
            "leniencies": [] if error else sorted(pedantic.relied_on),
            "age": max(0.0, now - float(self._attributes.get("broker.starttime") or now)),
            "time_left": end - now if end else math.inf,
            "jobid": jobid,
            "error": error,
            "log": self._path,
            "parents": "/".join(self._attributes.enclosing_jobs()),
        }
        try:
            # A single write keeps the lines of several instances apart.
            with open(self._path, "ab", buffering=0) as file:
                first = self._site_line(is_new_file=file.tell() < self._size)
                file.write(f"{first}job {self._key} {json.dumps(entry)}\n".encode())
                self._size = file.tell()
        except FileNotFoundError:
            # The test has just ended.
            pass

    def _role_of(self, request: Request) -> str:
        if not request.is_owner:
            return "guest"
        # Where the owner has a socket of its own, the requests of the tested code are a guest's, or are watched.
        return (
            "setup" if "guests.mode" in self._attributes and not request.message.rolemask & ROLE_WATCHED else "owner"
        )

    def _site_line(self, *, is_new_file: bool) -> str:
        """The line that describes the site; '' if the file already has it."""
        site = self._describe_site()
        if site == self._site and not is_new_file:
            return ""
        self._site, self._key = site, os.urandom(8).hex()
        return f"site {self._key} {json.dumps(site)}\n"

    def _describe_site(self) -> dict[str, Any]:
        """The fields of plugin/features/verify/site.py:Site. Tests may change them between two submissions."""
        scheduler, config = self._manager.alloc.builtin, self._manager.config
        resources = None if scheduler.pool is None else scheduler.pool.resources
        if resources is not self._encoded[0]:
            encoded = None if resources is None else resources.replace(starttime=0, expiration=0).encode()
            self._encoded = resources, encoded
        return {
            "config": {name: config[name] for name in job_spool.ADMISSION_TABLES if name in config},
            "resources": self._encoded[1],
            "entries": config.get("resource", {}).get("config"),
            "hostlist": self._attributes.get("hostlist"),
            "match_policy": getattr(scheduler, "match_policy_name", None),
            "version": site_environ.version(),
            "is_pedantic": pedantic.is_enabled(),
            "has_banks": self._manager.banks is not None,
            "plugins": config.get("pytest-flux", {}).get("dropped-plugins", []),
        }
