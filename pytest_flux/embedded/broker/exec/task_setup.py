"""Prepare everything that a shell gives to its tasks: environment, directory, files, limits, processors, streams."""

from __future__ import annotations

import base64
import errno
import json
import os
import resource
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.exec import gpus, libpmi, options, spectrum
from pytest_flux.embedded.broker.exec.affinity import (
    Cpus,
    affinity_choice,
    affinity_warnings,
    bind_tasks,
    describe_affinity,
    describe_fake_affinity,
    processors,
)
from pytest_flux.embedded.broker.exec.condensing import starts_instance
from pytest_flux.embedded.broker.exec.job_path import keep_in_login_shells, prefer_stand_ins, with_our_flux
from pytest_flux.embedded.broker.exec.job_tmpdir import can_enter, make_tmpdir
from pytest_flux.embedded.broker.exec.mustache import Tags, TagsOfTask, job_name
from pytest_flux.embedded.broker.exec.options import (
    DEBUG,
    ERROR,
    NOTICE,
    WARNING,
    ShellFailure,
    plugin_failure,
)
from pytest_flux.embedded.broker.exec.output import Output, Send
from pytest_flux.embedded.broker.exec.placement import Placement
from pytest_flux.embedded.broker.exec.shell_process import ShellProcess
from pytest_flux.embedded.broker.exec.task_command import with_path_stand_in
from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.embedded.extraction import make_parents
from pytest_flux.embedded.stderr_copy import StderrCopy
from pytest_flux.environment import clock_socket, following, machine_tmpdirs, scratch, topology
from pytest_flux.environment.clock_socket import with_clock
from pytest_flux.environment.fake_node import CONDENSED_HOSTS, GPU_VENDOR, node_environ
from pytest_flux.environment.login_node import SYSTEM_URI, log_out
from pytest_flux.environment.login_shell import lmod_hook
from pytest_flux.environment.mpi_variables import remove_flagged
from pytest_flux.environment.stand_ins.shell_list import add_late_stand_ins
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import f58_for, f58plain, kvs_namespace, parse_fluid
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.hwloc import NVIDIA
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.resource_set import ids_of, text_of
from pytest_flux.reactor.clock import Clock
from pytest_flux.reactor.program import Program
from pytest_flux.sandbox.reports import report_lost_directory
from pytest_flux.system.limits import KINDS

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes

_ALIASES = {"ofile": "nofile"}


class TaskSetup:
    """Everything that the tasks of one shell get. ``text`` is the job's id, from :func:`job_text`."""

    _gpus: gpus.GpuBinding

    def __init__(
        self,
        clock: Clock,
        attributes: Attributes,
        rank: int,
        job_id: int,
        text: str,
        jobspec: dict[str, Any],
        placement: Placement,
        tmpdir: str,
        send: Send,
        process: Callable[[], ShellProcess],
    ) -> None:
        self._attributes = attributes
        self._rank = rank
        self._host = attributes.host_in(placement.allocated, rank)
        self._job_id = job_id
        self._text = text
        self._jobspec = jobspec
        self._options = options.shell_options(jobspec)
        self._placement = placement
        self._tmpdir = tmpdir
        self._shell = placement.ranks.index(rank)
        self._node = placement.resources.nodes[rank]
        self.tasks = [TagsOfTask(*task) for task in placement.started_tasks(self._shell)]
        self._local_size = len(placement.tasks(self._shell))
        self._is_condensed_instance = bool(placement.condensed) and starts_instance(jobspec)
        self.pmi_size = 1 if self._is_condensed_instance else placement.ntasks
        self._tags = Tags(
            job_id,
            text,
            job_name(jobspec),
            placement.ntasks,
            lambda shell: placement.describe(shell, attributes.host_in(placement.allocated, placement.ranks[shell])),
            len(placement.ranks),
            tmpdir,
            lambda text: self.output.log(ERROR, text),
        )
        system = jobspec["attributes"].get("system", {})
        self._cwd = str(system["cwd"]) if "cwd" in system else os.getcwd()
        stdout, stderr = options.output_options(self._options)
        copy = self._stderr_copy() if stderr.path is not None or attributes.get("parent-uri") else None
        self.output = Output(clock, (stdout, stderr), self._tags, self._shell, self._cwd, send, process, copy)
        self.input_path: str | None = None
        self._environ: dict[str, str] = {}
        self._limits: list[tuple[int, int]] = []
        self._messages: list[options.Message] = []
        self.job_cpus: Cpus | None = None
        self.cpus: list[Cpus | None] = []

    def _stderr_copy(self) -> StderrCopy | None:
        parent = self._attributes.get("parent-uri")
        directory = scratch.find_spools(
            os.environ if parent else {}, parent or self._attributes.get("local-uri") or ""
        )
        enclosing = self._attributes.enclosing_jobs()
        try:
            return StderrCopy(directory, [*map(parse_fluid, enclosing), self._job_id])
        except ProtocolError:
            # The path comes from an environment variable, which a wrapper of the broker may have changed.
            return None

    def prepare(self, config: Mapping[str, Any], *, has_tmpdir: bool) -> None:
        """Prepare everything for the tasks. Raises ShellFailure; minor problems are reported in the job's output.

        ``has_tmpdir`` says whether the job's own TMPDIR can be used.
        """
        self._tell_adjusted()
        self._enter_directory()
        self._environ = job_environ(
            self._attributes, self._job_id, self._text, self._jobspec, self._placement, self._tmpdir
        )
        if "TMPDIR" in self._environ and not has_tmpdir:
            self._reset_tmpdir()
        if self._attributes.has_fake_nodes:
            self._environ |= node_environ(self._host, self._rank, self._environ, adds_hostname=False)
        if self._is_condensed_instance:
            self._environ[CONDENSED_HOSTS] = encode_hostlist(self._placement.allocated.hosts)
        rundir = self._attributes.get("rundir") or ""
        keep_in_login_shells(self._environ, rundir)
        add_late_stand_ins(self._environ, self._job_id, rundir)
        prefer_stand_ins(self._environ, self._jobspec["tasks"][0]["command"][0], self._cwd)
        write_files(self._jobspec, self._tmpdir)
        self._bind()
        self._gpus = self._bind_gpus(config)
        self._messages += self._gpus.messages
        self._limits, warnings = limits(self._options)
        if spectrum.is_selected(self._options):
            self._limits = spectrum.with_stack_limit(self._limits)
        self._messages += [(WARNING, warning, "rlimit") for warning in warnings]
        self.input_path = self._find_input()

    def log_messages(self) -> None:
        """Log the messages about affinity and resource limits. Call this after the output files were opened.

        In flux-core, the plugins for affinity and limits run after the plugin that opens the files. So their messages
        are written to the file for standard error.
        """
        for message in self._messages:
            self.output.log(*message)

    def _tell_adjusted(self) -> None:
        before = self._placement.allocated.nodes[self._rank]
        for kind, old, new in (("cores", before.cores, self._node.cores), ("gpus", before.gpus, self._node.gpus)):
            if old != new:
                host = self._host
                self.output.log(WARNING, f"{host}: adjusted {kind} from {text_of(old)} to {text_of(new)}")

    def _enter_directory(self) -> None:
        if can_enter(self._cwd):
            return
        number = errno.ENOENT
        if os.path.exists(self._cwd):
            number = errno.EACCES if os.path.isdir(self._cwd) else errno.ENOTDIR
        host = self._host
        text = f"host {host}: Could not change dir to {self._cwd}: {os.strerror(number)}. Going to /tmp instead"
        self.output.log(ERROR, text)
        if self._shell == 0:
            report_lost_directory(self._job_id, self._cwd, os.strerror(number))
        self._cwd = self.output.directory = self._replace_tmp("cwd")
        # make_tmpdir() could not create a relative TMPDIR, because this directory did not exist yet.
        make_tmpdir(self._jobspec, self._cwd)

    def _reset_tmpdir(self) -> None:
        text = f"Unable to create or use TMPDIR={self._environ['TMPDIR']}, resetting TMPDIR=/tmp"
        self.output.log(WARNING, text, "tmpdir")
        # Outside tests, flux-start does exactly what `flux start` does.
        self._environ["TMPDIR"] = self._replace_tmp("tmp") if machine_tmpdirs.VARIABLE in os.environ else "/tmp"

    def _replace_tmp(self, name: str) -> str:
        """Create a directory for a job that flux-core sends to /tmp, where it could delete the user's files."""
        private = f"{self._tmpdir}/{name}"
        try:
            os.mkdir(private, 0o700)
        except OSError as error:
            raise options.ShellFailure(f"cannot create {private}: {error.strerror}") from None
        self.output.log(NOTICE, f"pytest-flux replaces /tmp with the empty directory {private}")
        return private

    def _bind(self) -> None:
        ntasks = self._local_size
        chosen = affinity_choice(self._options)
        for name, warning in affinity_warnings(self._options):
            self._messages.append((WARNING, warning, name))
        if self._attributes.has_fake_nodes or discovery.is_foreign():
            # The node's cores do not exist here, so its tasks are not bound.
            self.cpus = [None] * ntasks
            if chosen.is_verbose or chosen.option.startswith("map:"):
                lines = describe_fake_affinity(chosen, self._node, self._placement.tasks(self._shell))
                # Another machine's topology may have several CPUs per core, so these lines could be wrong for it.
                if self._attributes.has_fake_nodes or topology.variables_in(os.environ):
                    self._messages += [(NOTICE, line, "cpu-affinity") for line in lines]
            return
        usable = discovery.cores(norestrict=self._attributes.norestrict)
        try:
            self.cpus = bind_tasks(chosen, self._node, usable, ntasks)
            if chosen.option != "off":
                self.job_cpus = processors(self._node, usable)
            if chosen.is_verbose and self.job_cpus is not None:
                for line in describe_affinity(chosen, self.job_cpus, self.cpus, [task.rank for task in self.tasks]):
                    self._messages.append((NOTICE, line, "cpu-affinity"))
        except LookupError:
            # The tasks cannot be bound, because the configuration lists cores that this machine does not have.
            cores = self._placement.describe(self._shell, "")["resources"]["cores"]
            lacking = next(core for core in ids_of(self._node.cores) if core >= len(usable))
            text = f"affinity: failed to get cpuset for cores: {cores}: core {lacking} not found in node topology"
            self._messages.append((ERROR, text, "cpu-affinity"))
            text = f"unable to get cpuset for cores {cores}. Disabling affinity"
            self._messages.append((WARNING, text, "cpu-affinity"))
            self.cpus = [None] * ntasks
        if chosen.is_dry:
            self.job_cpus, self.cpus = None, [None] * ntasks

    def _bind_gpus(self, config: Mapping[str, Any]) -> gpus.GpuBinding:
        ids = ids_of(self._node.gpus)
        self._environ.pop(GPU_VENDOR, None)
        if not self._attributes.has_fake_nodes:
            vendor = gpus.vendor_of_machine(ids)
        elif (vendor := gpus.vendor_of_fake_node(config, self._rank)) != NVIDIA:
            self._environ[GPU_VENDOR] = vendor
        is_constrained = gpus.is_constrained(self._jobspec, config)
        return gpus.GpuBinding(self._jobspec, ids, vendor, self._local_size, is_constrained=is_constrained)

    def _find_input(self) -> str | None:
        if not options.reads_file(self._options):
            return None
        path = value_at(self._options, "input", "stdin", "path")
        if not isinstance(path, str):
            text = "path for stdin file input not specified"
            raise plugin_failure("input.file", (ERROR, text, "input.file"))
        full = os.path.join(self._cwd, path)
        if not os.access(full, os.R_OK):
            reason = os.strerror(errno.EACCES if os.path.exists(full) else errno.ENOENT)
            raise ShellFailure(f"error opening input file '{path}': {reason}", component="input.file")
        return full

    @cached_property
    def _open_mpi_variables(self) -> dict[str, str]:
        if not libpmi.may_use_open_mpi(self._jobspec["tasks"][0]["command"], self._environ, self._cwd):
            return {}
        try:
            return libpmi.variables(self._environ, self._attributes.get("rundir") or "")
        except libpmi.BuildError as error:
            # Not a warning: the job may not use MPI at all, and tests compare its output.
            if options.is_set(self._options, "verbose"):
                self.output.log(DEBUG, f"cannot build libpmi.so for Open MPI 4: {error}", "pmi-simple")
            return {}

    def program(self, task: TagsOfTask, pmi: int) -> Program:
        """The program of a task. ``pmi`` is the number of its PMI descriptor; negative if it has none."""
        rank, index = task
        environ = {
            **self._environ,
            "FLUX_TASK_LOCAL_ID": str(index),
            "FLUX_TASK_RANK": str(rank),
        }
        self._gpus.apply(environ, index)
        if spectrum.is_selected(self._options):
            environ["OMPI_COMM_WORLD_RANK"] = str(rank)
        expanded = self._options.get("env-expand")
        if isinstance(expanded, dict):
            for name, value in expanded.items():
                if isinstance(value, str):
                    environ[name] = self._tags.render(value, node=self._shell, task=task)
                else:
                    self.output.log(ERROR, f"{name} is not set, because its value is not a string", "env-expand")
        if pmi >= 0:
            environ |= {"PMI_FD": str(pmi), "PMI_RANK": str(rank), "PMI_SIZE": str(self.pmi_size)}
            environ |= self._open_mpi_variables
        command = self._jobspec["tasks"][0]["command"]
        argv = [self._tags.render(word, node=self._shell, task=task) for word in command]
        return Program(
            with_path_stand_in(argv, environ, self._cwd),
            environ | lmod_hook(argv, self._cwd),
            self._cwd,
            None if options.is_set(self._options, "nosetpgrp") else 0,
            self._limits,
        )


def job_text(job_id: int, jobspec: dict[str, Any]) -> str:
    """A job's id as flux-core's shell writes it.

    The id is in ASCII if the broker's locale, the broker's environment or the job's environment requires that.
    """
    if value_at(jobspec, "attributes", "system", "environment", "FLUX_F58_FORCE_ASCII") is not None:
        return f58plain(job_id)
    return f58_for(job_id, os.environ)


def _value_of(name: str, value: object) -> str:
    if isinstance(value, str):
        return value
    explain(f"the variable {name} in a jobspec is {value!r}, so the task gets '(null)'; make the value a string")
    return "(null)"


def job_environ(
    attributes: Attributes, job_id: int, text: str, jobspec: dict[str, Any], placement: Placement, tmpdir: str
) -> dict[str, str]:
    """The environment for all tasks of a shell: that of the jobspec, and the variables of flux-environment(7)."""
    given = jobspec["attributes"].get("system", {}).get("environment")
    environ = {name: _value_of(name, value) for name, value in given.items()} if isinstance(given, dict) else {}
    is_submitter_invited = following.VARIABLE in environ
    environ = with_clock(with_our_flux(environ, attributes.get("rundir") or ""), os.environ)
    environ.pop("FLUX_PROXY_REMOTE", None)
    remove_flagged(environ)
    log_out(environ)
    topology.withdraw(environ)
    environ = topology.variables_in(os.environ) | environ
    if machine_tmpdirs.VARIABLE in os.environ and starts_instance(jobspec):
        # A nested instance belongs to the test even if its job has cleared the environment.
        environ.setdefault(machine_tmpdirs.VARIABLE, os.environ[machine_tmpdirs.VARIABLE])
    if attributes.get("guests.mode") == "enforce":
        # A task that unsets FLUX_URI must find this instance, not the machine's system instance.
        environ[SYSTEM_URI] = attributes.get("local-uri") or ""
    path = attributes.get("jobid-path") or "/"
    environ |= {
        "FLUX_URI": attributes.get("local-uri") or "",
        "FLUX_KVS_NAMESPACE": kvs_namespace(job_id),
        "FLUX_JOB_ID_PATH": f"{'' if path == '/' else path}/{text}",
        "FLUX_JOB_SIZE": str(placement.ntasks),
        "FLUX_JOB_NNODES": str(len(placement.ranks)),
        "FLUX_JOB_ID": text,
        "FLUX_JOB_TMPDIR": tmpdir,
        "FLUX_TERMINUS_SESSION": "0",
    }
    if clock := environ.get(clock_socket.VARIABLE):
        environ[following.JOB_PATH] = "/".join(["", *attributes.enclosing_jobs(), text])
        directory = following.directory_of(clock)
        is_allocation = "jobid" in attributes and "broker.rc2_none" in attributes
        if is_allocation and not is_submitter_invited and not os.path.isdir(directory):
            # An allocation has no program that could outlive a block, and this step is not the work of a block.
            following.uninvite(environ)
        elif following.has_outlived(environ, directory):
            following.invite(environ, directory)
    if "HOSTNAME" in environ:
        environ["HOSTNAME"] = attributes.get("hostname") or ""
    if spectrum.is_selected(options.shell_options(jobspec)):
        environ = spectrum.with_variables(environ)
    if value_at(jobspec, "attributes", "system", "shell", "options", "mpi") != "none":
        # Use a separate directory for Open MPI's shared memory, because several jobs may run on a node.
        environ["OMPI_MCA_btl_vader_backing_directory"] = tmpdir
    return environ


def write_files(jobspec: dict[str, Any], directory: str) -> None:
    """Write the files in a jobspec (``attributes.system.files``, RFC 37) to its directory. Raises ShellFailure."""
    files = jobspec["attributes"].get("system", {}).get("files")
    if not isinstance(files, dict):
        return
    for name, file in files.items():
        try:
            _write_file(make_parents(directory, str(file.get("path", name))), file)
        except (OSError, ValueError, TypeError, AttributeError) as error:
            raise ShellFailure(f"shell_init: {name}: {error}") from None


def _write_file(path: str, file: dict[str, Any]) -> None:
    mode = int(file.get("mode", 0o100600))
    data, encoding = file.get("data", ""), file.get("encoding")
    if mode & 0o170000 == 0o120000:
        os.symlink(data, path)
        return
    if mode & 0o170000 == 0o040000:
        os.makedirs(path, exist_ok=True)
        return
    if mode & 0o170000 != 0o100000:
        raise ValueError(f"unknown file type (mode=0{mode:o}); Flux cannot add a pipe or a device, so use a file")
    if encoding == "base64":
        content = base64.b64decode(data, validate=True)
    elif encoding in (None, "utf-8"):
        content = data.encode() if isinstance(data, str) else json.dumps(data).encode()
    else:
        raise ValueError(f"encoding {encoding} is not known")
    if encoding is not None and 0 <= file.get("size", -1) < len(content):
        raise ValueError(f"size {file['size']} is less than the {len(content)} bytes of data")
    descriptor = os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, mode & 0o7777 or 0o600)
    with os.fdopen(descriptor, "wb") as target:
        target.write(content)


def limits(options: dict[str, Any]) -> tuple[list[tuple[int, int]], list[str]]:
    """The soft limits to change for the tasks, and messages about those that cannot be set. Raises ShellFailure."""
    changes, warnings, mistakes = [], [], []
    wanted = options.get("rlimit")
    if not isinstance(wanted, dict):
        return [], []
    for name, value in wanted.items():
        kind = KINDS.get(_ALIASES.get(name) or str(name))
        if kind is None or not isinstance(value, int) or isinstance(value, bool):
            mistakes.append((ERROR, f"invalid shell option rlimit.{name}={json.dumps(value)}", "rlimit"))
            continue
        soft, hard = resource.getrlimit(kind)
        value = resource.RLIM_INFINITY if value < 0 else value
        above = value == resource.RLIM_INFINITY or value > hard
        if hard != resource.RLIM_INFINITY and above and value != hard:
            warnings.append(f"{name} exceeds current max, raising value to hard limit")
            value = hard
        if value != soft:
            changes.append((kind, value))
    if mistakes:
        raise plugin_failure("rlimit", *mistakes)
    return changes, warnings
