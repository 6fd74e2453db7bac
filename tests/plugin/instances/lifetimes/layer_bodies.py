"""What the fixtures and tests of a layered project do. Each project gets a copy of this module.

A *layer* is a fixture that prepares state and cleans it up. It uses commands, so that it also works without an
instance object, through ``FLUX_URI``. Its value is a function that tells whether an instance has that state.
"""

import subprocess
import uuid

KEYS = set()
"""The KVS keys of the layers that are set up."""


class Missing(Exception):
    """The state of a layer is gone."""


class Stale(Exception):
    """The instance has a key that belongs to no layer."""


class JobFailed(Exception):
    """A job in the test's list has failed."""


class WrongSize(Exception):
    """The instance does not have the size in the test's marker."""


def sh(flux, command):
    if flux is None:
        return subprocess.check_output(command, shell=True, text=True).strip()
    return flux.run(command, check=True).stdout.strip()


def urgencies(flux):
    return {job["name"]: job["urgency"] for job in flux.client.jobs.list(["name", "urgency"])}


# -- layers


def key(flux, name, directory="app"):
    path = f"{directory}.{name}"
    sh(flux, f"flux kvs put {path}=1")
    KEYS.add(path)
    yield lambda flux: flux.kvs.exists(path)
    KEYS.remove(path)
    sh(flux, f"flux kvs unlink {path}")


def deep_key(flux, name):
    return key(flux, name, "app.deep")


def namespace(flux, name):
    # flux-core frees the name of a removed namespace only at its next heartbeat.
    name += uuid.uuid4().hex
    sh(flux, f"flux kvs namespace create {name}")
    yield lambda flux: name in [each["namespace"] for each in flux.rpc("kvs.namespace-list")["namespaces"]]
    sh(flux, f"flux kvs namespace remove {name}")


def held_job(flux, name):
    # Because of its begin time, the job takes no core from other jobs after its release.
    jobid = sh(flux, f"flux submit --job-name={name} --urgency=0 --begin-time=+1d true")
    yield lambda flux: urgencies(flux).get(name) == 0
    sh(flux, f"flux cancel {jobid}")


def failed_job(flux, name):
    sh(flux, f"flux submit --job-name={name} --wait false || true")
    yield lambda flux: name in urgencies(flux)


# -- tests


def check(flux, size, *layers):
    entries = flux.kvs.walk("app") if flux.kvs.exists("app") else ()
    if stale := {path for path, entry in entries if entry.type == "val"} - KEYS:
        raise Stale(stale)
    if not all(has_state(flux) for has_state in layers):
        raise Missing
    if flux.size != size:
        raise WrongSize


def look(flux):
    pass


def leak(flux):
    flux.kvs.put("app.deep.leaked", "1")


def reload(flux):
    sh(flux, "flux module reload job-list")


def purge(flux):
    sh(flux, "flux job purge --force --num-limit=0")


def release(flux):
    for job in flux.client.jobs.list(["urgency"], constraint={"states": ["pending"]}):
        flux.client.jobs.urgency(job["id"], 16)


def check_jobs(flux):
    if any(job.status == "FAILED" for job in flux.jobs):
        raise JobFailed
