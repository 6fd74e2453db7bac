"""Generate the pages that :func:`render` lists. Run ``python docs/reference.py`` when a test asks for it.

The pages are committed so that they can be read in a clone.
"""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
import runpy
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest_flux
from pytest_flux import plugin
from pytest_flux.embedded import broker
from pytest_flux.embedded.broker.core.service import Service
from pytest_flux.embedded.commands import LACKING
from pytest_flux.embedded.commands.jobs import account
from pytest_flux.embedded.commands.manual import ONLY_ERRORS, flux_topic
from pytest_flux.embedded.pedantic import ignored
from pytest_flux.environment import variables
from pytest_flux.findings import codes
from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.instance.setting_table.table import GROUPS, OF_INSTANCE, OF_TEST, OPTIONS
from pytest_flux.plugin import hooks
from pytest_flux.plugin.settings import interface
from pytest_flux.protocol import changes
from pytest_flux.protocol.release import parse_release

DOCS = Path(__file__).parent
DIFFERENCES = DOCS.parent / "tests/parity/differences.py"
TYPED_SETTINGS = runpy.run_path(str(DOCS / "typed_settings.py"))
API = runpy.run_path(str(DOCS / "api_page.py"))
SYMPTOMS = runpy.run_path(str(DOCS / "symptoms.py"))
REFERENCE = """\
Fixtures, settings, options and hooks
=====================================

This page lists the plugin's `fixtures`_, `settings`_, `markers`_, `options`_, `hooks`_ and `environment variables`_.
None of the settings is required. For classes and functions, see the `API reference <api.rst>`_.
"""
SETTINGS = """\
These keywords configure an instance in a marker, a custom fixture, ``flux_instance_factory`` or ``start()``.

An option, or its `ini key <#options>`_, changes the default for the fixtures of a whole run. It takes the same values
as the keyword, with commas between several words or paths. ``--flux-attr=NAME=VALUE`` and
``--flux-conf=TABLE.NAME=VALUE`` can be repeated, and take one value per line in the ini file. ``pytest --help`` shows
the form of each option.

The ini keys also work in ``pyproject.toml``, where a list takes the place of several lines:

.. code-block:: toml

    [tool.pytest]
    flux_size = 2
    flux_bindings = true
    flux_conf = ["policy.limits.duration=1h", "policy.jobspec.defaults.system.duration=10m"]
    flux_findings = ["error:job-failed", "ignore:output-omitted"]

In an option or ini key, a path may start with ``~``. ``flux_recovery`` also takes ``true`` and ``false``. If the
value of ``flux_recovery`` or ``flux_cluster`` names an existing path, it is not read as a flag or split at commas.
Spaces around commas are ignored. A path that does not exist is rejected if it starts with a quote, or looks like two
paths, as ``/a /b`` does.

In an ``.ini`` or ``.cfg`` file, a comment needs a line of its own. A value is rejected if it has a space before ``#``
or ``;``, unless that is inside quotes. Give such a value in a TOML file, or on the command line.

{tables}
Paths and inheritance
~~~~~~~~~~~~~~~~~~~~~

A relative path is resolved against the working directory, with these exceptions for fixtures and markers:

* {source}: the path is looked up next to the test's file, then in the directories above it
  up to pytest's rootdir, and then in the directory where pytest was started. A path in an ini file is relative to
  that file's directory.
* {both}: the same places are tried if the path does not exist in the working directory.

A marker applies to every instance that the test gets from a fixture, with one exception. If a fixture of wider scope
than ``function`` calls ``flux_instance_factory``, only the markers of that scope apply, such as the module's for a
module fixture, and the test's ``sandbox`` and ``sandbox_copy``.

Only one instance at a time can use a directory ({exclusive}). An instance therefore does not inherit
the marker's directory while another instance is running in it. Nor does it inherit a directory that conflicts with
its own keywords: for example, an instance with ``recovery=`` ignores the marker's ``statedir=``.
"""
# The tables of settings, and the keywords with which each starts. Other keywords follow the group of their option.
SETTING_TABLES = {
    "common": ("Common settings", ("size", "recovery", "rundir", "statedir")),
    "brokers": ("Broker settings", ("hosts",)),
    "site": ("Settings for tools and scripts", ("cluster", "clock")),
    "other": ("Other settings", ()),
}
# The guide for each group of options, and for the options that another page explains.
GUIDES = {
    "common": "instances.rst",
    "brokers": "instances.rst#which-broker-runs",
    "environment": "instances.rst#finding-the-instance",
    "site": "starter.rst",
    "failures": "failures.rst",
    "reuse": "scopes.rst",
    "faults": "faults.rst",
    "workers": "scopes.rst#running-workers-on-a-cluster",
    "--flux-preset": "pedantic.rst#recommended-settings",
    "--flux-isolate": "real-jobs.rst",
    "--flux-isolate-by": "real-jobs.rst#login-nodes",
    "--flux-scope": "scopes.rst",
    "--flux-keep": "failures.rst",
    "--flux-bindings": "python.rst",
    "--flux-verify": "ci.rst#verifying-with-a-real-flux",
    "--flux-require": "ci.rst",
    "--flux-findings": "findings.rst#filtering",
    "--flux-keep-programs": "instances.rst#teardown",
    "--flux-sweep": "existing.rst#if-pytest-is-killed",
    "--flux-keep-alive": "existing.rst",
    "--flux-uri": "existing.rst",
    "--flux-attach": "existing.rst",
    "--flux-keep-jobs": "existing.rst",
}
ENVIRONMENT = """\
Environment variables
---------------------

You can set these variables:

{for_users}
A test that requests an instance runs with that instance's variables in ``os.environ``. ``run()``, ``submit()``,
``env`` and ``environ()`` add the same ones to the current environment. If your code builds the environment of a child
itself, pass on ``PATH``, ``PYTHONPATH``, ``BASH_ENV``, and the variables that start with ``FLUX_`` or
``PYTEST_FLUX_``. Do not rely on their values, which may change.

PATH
~~~~

Programs, jobs and nested instances search these places, in order:

1. `Stand-ins <stand-ins.rst>`_, the newest first.
2. The ``hostname`` command, on a fake node.
3. The instance's ``flux``, unless ``PATH`` already finds it. If you have put your own ``flux`` first on ``PATH``,
   jobs from ``submit()`` still find that one.
4. The directories that were already on your ``PATH``. A `virtual clock <clock.rst>`_ has its own versions of
   ``sleep``, ``timeout`` and other commands, whose directory is inserted just before the one that contains the
   system's ``sleep``.

If a program or script later prepends a directory, that comes before all of these. However, a job whose command is the
name of a stand-in `still runs the stand-in <stand-ins.rst#when-the-real-program-runs>`_.

If the profile of ``bash -l`` replaces ``PATH``, the directories of pytest-flux are put back in the same order, and
the directory of an installed ``flux`` is appended. pytest-flux does this by setting ``BASH_ENV``. If you have set
that variable yourself, bash still reads your file too.

PYTHONPATH
~~~~~~~~~~

1. The directory of pytest-flux's ``sitecustomize`` module, which also runs your own ``sitecustomize`` if you have
   one. This directory is added only inside ``follow(processes=True)``, or for a modeled site.
2. The `Python bindings <python.rst>`_, on both kinds of broker.
3. Your entries.

In an embedded instance, ``flux env`` also prepends a directory from which the Python of another virtual environment
can import ``flux``. ``flux config builtin python_path`` and ``flux python --get-path`` print that directory.

If you attach to a real system instance as a guest, the bindings are not added to ``PYTHONPATH``, and ``flux`` is not
put back on the ``PATH`` of login shells.
"""
FINDINGS = """\
Findings
========

A *finding* is something that pytest-flux observed during a test, such as a failed job. Reports show each finding with
its *code* in brackets, and with a suggested fix if one is known:

.. code-block:: text

    [stand-in-unused] solver was never called

Some findings fail the test (`errors`_), some are listed although it passes (`notices`_), and the others help to
explain a test that failed or is stuck (`causes`_).

Where to start
--------------

.. list-table::
   :header-rows: 1
   :widths: 28 72

   * - Code
     - What to do
   * - ``job-failed``
     - Read the job's exit code and stderr in the report.
   * - ``job-pending``
     - Read what the job is waiting for, such as a dependency or the scheduler.
   * - ``rejected-submission``
     - Correct the request, or add the queue or limit that it needs to your `site <cluster.rst>`_.
   * - ``unsatisfiable``
     - Request less, or enlarge the instance with ``size=``, ``cores=``, ``gpus=`` or ``cluster=``.
   * - ``command-failed``
     - Read the message of the ``flux`` command, which your code may have hidden.
   * - ``missing-program``
     - Install the program, or create a `stand-in <stand-ins.rst>`_ for it.
   * - ``shell-error``
     - Correct the line of the script, or handle the command's failure there.
   * - ``stand-in-unused``
     - Check the stand-in's name, and `whether the real program ran <stand-ins.rst#when-the-real-program-runs>`_.
   * - ``no-bindings``
     - Install the `Python bindings <installation.rst#python-bindings>`_, and set ``flux_bindings = true``.
   * - ``needs-owner``
     - Use an operation that a `guest <cluster.rst#testing-as-a-guest>`_ may use, or call it on
       ``flux_instance.owner``.

Filtering
---------

Findings are not Python warnings. To ignore a code or make it an error, pass ``--flux-findings=ACTION:CODE``, or list
filters in the ini file:

.. code-block:: ini

    [pytest]
    flux_findings =
        error
        ignore:output-omitted
        error:rejected-submission

The actions are ``error``, ``ignore`` and ``default``. Without a code, they apply to all notices, including those that
a later release adds. So ``ignore`` alone turns off no error: name its code, as in ``ignore:ran-in-tmp``. If several
filters match a code, the last one wins.

To filter for one test, class or module, use the marker, as in
``@pytest.mark.flux(findings="default:rejected-submission")``. It takes one filter or a list of them. The filters from
the ini file and the command line apply first, then those of the module, the class and the test.

{of_failures}

Notices
-------

These are listed even if the test passes.

{notice}
Errors
------

These mistakes fail a test that would otherwise pass. Where a correct test looks the same, the finding is only a
notice with the label ``uncertain``, unless you pass the filter ``error:CODE``.

{mistake}
These limits also fail the test:

{error}
Causes
------

These are shown if a test fails or seems stuck: first the events in the order in which they happened, then the
conditions that still last. They did not necessarily cause the failure: for example, the list includes jobs that the
test made fail on purpose. See `Failures <failures.rst#remedies>`_ for when a remedy is suggested.

``-rP``, ``-rA`` and ``--flux-report`` also show ``command-failed`` and ``request-failed`` for
`passed tests <failures.rst#errors-that-your-code-hides>`_.

{cause}"""
EMBEDDED = """\
The embedded broker
===================

When Flux is not installed, tests run on the embedded broker, which is written in Python. It runs on one host and
speaks flux-core's protocols, so flux-core's tools, its Python bindings and MPI programs work with it.

This page lists the known differences from flux-core. A difference is *lenient* if the embedded broker is more
forgiving than flux-core, and *strict* if it is less so.

Compatible test suites
----------------------

In a selection of 172 files from flux-core 0.92's own suite, flux-core passes 6,160 tests and fails one, and
**the embedded broker passes 5,824 of those 6,160**.

The guide for maintainers has the `details, and the results of other projects' suites
<maintaining/compatibility.rst>`_.

Lenient and undetected
----------------------

A test that relies on one of these differences can pass on the embedded broker and fail on a cluster,
**without a report, even in pedantic mode**.

{undetected}
Lenient and reported
--------------------

If a test relies on one of these differences, pytest's summary has a `notice <findings.rst#notices>`_, and
``flux-start`` prints the same message on stderr. The test passes, even with ``-W error``, because a correct test may
do the same. To fail it, use a `filter <findings.rst#filtering>`_. `Pedantic mode <pedantic.rst#pedantic-mode>`_
removes `some <maintaining/compatibility.rst#differences-that-pedantic-mode-keeps>`_ of these differences.

{lenient}
Ignored settings
~~~~~~~~~~~~~~~~

These settings are also reported, because they take effect only on flux-core:

{ignored}
Strict
------

A test that runs into one of these differences fails on the embedded broker, although it can pass on a cluster. The
guide for maintainers lists the `rare ones <maintaining/compatibility.rst#rare-strict-differences>`_.

{strict}
Intended differences
--------------------

Here the embedded broker deliberately avoids a hang, a leak, or a loss of saved jobs. Nothing is reported, so use real
brokers to test these cases.

{intended}
Supported commands
------------------

The embedded ``flux`` has the commands of flux-core, except for these:
{lacking}.
``flux help`` lists the commands, and ``flux help COMMAND`` their subcommands and options.

`flux clock <clock.rst#the-flux-clock-command>`_ and `flux replay <replay.rst>`_ exist only in pytest-flux.
``flux account`` needs a site with `banks <cluster.rst#banks>`_, and has only the subcommands that read data:

{account}
The errors "Unknown service method" and "No service matching" can mean that only a real Flux has a service. If the
`list of services <maintaining/compatibility.rst#supported-services>`_ lacks it, give the test ``broker="system"``.
"""
COMPATIBILITY = """\
Compatibility with Flux
=======================

.. docs/reference.py generates this page.

The manual lists the `differences that users meet <../embedded.rst>`_. ``tests/parity/differences.py`` has all of
them, including those in wording and statistics.

Test suites
-----------

The manual gives the `result of flux-core's own suite <../embedded.rst#compatible-test-suites>`_.
``tests/parity/selected_files.txt`` lists the selected files, and ``tests/parity/differences.py`` gives the cause of
each test that fails only on the embedded broker. The files use flux-core's own commands, so the result says nothing
about our ``flux`` command.

The following suites run unmodified on the embedded broker with the Python bindings. Every test has the same
outcome as it does on flux-core 0.88 with flux-core's own bindings, so the failures occur there too.

===================  ===========  ==========
Suite                Version      Passed
===================  ===========  ==========
Parsl                b8b474c7a    10 of 10
executorlib          99542eb1     37 of 37
pysqa                54b5eda      11 of 11
flux-accounting      9546e25      820 of 820
flux-schedbench      0a253d7      226 of 226
maestrowf            1.2.1        3 of 4
flux-restful-api     46dcc32      4 of 5
ReFrame              4.10.4       1 of 1
flux-batch           bb6f522      1 of 1
flux-mcp             fd4a044      18 of 26
psij-python          914ffa3      0 of 17
===================  ===========  ==========

psij-python fails on either broker because flux-core 0.88 rejects its default task count. In your own code, pass
``ResourceSpecV1(process_count=1, cpu_cores_per_process=1)``.

`Running other test suites <flux-core.rst#running-other-test-suites>`_ has the method and the commands.

Comparison with Fluxion
-----------------------

On 240 seeded random workloads (``fcfs`` and ``easy``, each with ``first``, ``low`` and ``lonodex``), the embedded
scheduler and the real Fluxion 0.54 started the same jobs in the same order, on the same cores and GPUs. To repeat the
comparison, run this in a clone, with the ``flux`` command of an installation that has Fluxion::

    python -m tests.embedded.broker.fluxion.workloads --flux /usr/bin/flux

Copied pitfalls
---------------

Besides the `examples in the manual <../proof.rst#pitfalls>`_, we copy this surprising behavior of flux-core:

* ``flux run`` fails if its job finishes with more than 4 MiB of input left.
* ``flux job attach`` fails if it has input for a job that had already finished, unless it still holds that input
  back.
* A job whose ``PATH`` lacks ``flux`` cannot run it. ``/usr/bin`` and ``/bin`` count as having it, as they do where
  Flux is installed from a package.
* A job whose jobspec has a value of the wrong type, such as ``"cwd": null``, is accepted and fails when it starts.
* Canceling a job whose task left background processes takes 25 seconds, but the end of a test does not wait for that.
* On the real clock, mock jobs ignore signals and node failures.
* A request to cancel a new job is handled only after the job was scheduled. Assuming that a new job is still pending
  is a race too, and delaying the job would hide it.

Differences that pedantic mode keeps
------------------------------------

In these cases, pedantic mode gives a notice, but does not behave like flux-core:

* A setting for performance or network tuning is ignored.
* A job asks for a PMI plugin, as with ``-o pmi=pmix``.
* Fluxion is configured with ``match-format=rv1``.
* A prolog is delayed because it runs on many fake nodes.
* The site's configuration (``cluster=``) has a file or a limit that the embedded broker does not use.
* A program connects to a batch job's ``local://`` URI from another node. This is detected only if the instance has
  fake nodes, and the program uses the embedded ``flux`` command or bindings. The URI from ``flux uri JOBID`` works on
  every node of a cluster.
* An older ``flux run`` might mistake an argument of the application for an abbreviation of one of its own options.
* Running jobs have the same ``--output`` file, and one of them has several nodes.
* A bulk submission uses ``--resources-shape`` or ``--resources-json``.
* A job finishes with at most 4 MiB of its input left.
* ``flux archive create --mmap`` copies the files, or a program overwrites a job's eventlog.

Rare strict differences
-----------------------

A test that runs into one of these differences fails on the embedded broker, but an ordinary test is unlikely to.

{strict}
Supported services
------------------

Every service also implements ``disconnect`` and ``stats-get``, and services that are modules in flux-core implement
{common}. Other requests fail, usually with ``ENOSYS``.

{services}"""


def render() -> dict[str, str]:
    """The pages and the typed settings, by file."""
    return {
        "../pytest_flux/instance/setting_table/generated.py": TYPED_SETTINGS["render"](),
        "reference.rst": _reference(),
        **API["render"](),
        "troubleshooting.rst": SYMPTOMS["render"](),
        "findings.rst": _findings(),
        "embedded.rst": _embedded(),
        "maintaining/compatibility.rst": _compatibility(),
        "platforms.rst": _versions(),
        "site-files.rst": _site_versions(),
    }


def _findings() -> str:
    entries = dict.fromkeys((codes.NOTICE, codes.MISTAKE, codes.ERROR, codes.CAUSE), "")
    for name, code in sorted(codes.CODES.items()):
        meaning = textwrap.fill(code.meaning, 114, break_on_hyphens=False)
        entries[code.kind] += f"``{name}``\n{textwrap.indent(meaning, '    ')}\n"
    of_failures = (
        "``error:`` is rejected for the causes that are found in the exception or the variables of a failed or stuck "
        f"test: {_names(codes.OF_FAILURES)}."
    )
    entries["of_failures"] = textwrap.fill(of_failures, 118, break_on_hyphens=False)
    return FINDINGS.format(**entries)


def _environment() -> str:
    indents = {"initial_indent": "    ", "subsequent_indent": "    "}
    entries = (f"``{name}``\n{textwrap.fill(text, 118, **indents)}\n" for name, text in variables.FOR_USERS.items())
    return ENVIRONMENT.format(for_users="".join(entries))


def _changes() -> list[changes.Change]:
    rows = [each for each in vars(changes).values() if isinstance(each, changes.Change)]
    return sorted(rows, key=lambda each: parse_release(each.since))


def _with_rows(page: str, last_heading: str, rows: Iterable[tuple[str, ...]]) -> str:
    """A page with the rows of one table replaced. The rest of the page is edited by hand."""
    text = "".join(_item("     - " if column else "   * - ", cell) for row in rows for column, cell in enumerate(row))
    start, header, rest = (DOCS / page).read_text(encoding="utf-8").partition(f"- {last_heading}\n")
    return start + header + text + rest[rest.index("\n\n") + 1 :]


def _versions() -> str:
    rows = [(each.title, each.since, each.installed) for each in _changes() if each.installed]
    return _with_rows("platforms.rst", "With older releases", rows)


def _site_versions() -> str:
    rows = [(each.since, each.site) for each in reversed(_changes()) if each.site]
    return _with_rows("site-files.rst", "Behavior", rows)


def _differences(kind: str) -> list[Any]:
    """The differences of one kind, the common ones first."""
    known = runpy.run_path(str(DIFFERENCES))["DIFFERENCES"].values()
    return sorted((each for each in known if each.kind == kind), key=lambda each: not each.is_common)


def _strict(*, is_common: bool) -> str:
    return "".join(_item("* ", each.here) for each in _differences("strict") if each.is_common == is_common)


def _embedded() -> str:
    def table(kind: str) -> str:
        rows = [(each.here, each.there + _releases(each.since)) for each in _differences(kind)]
        return _table([("Embedded", "flux-core"), *rows])

    return EMBEDDED.format(
        undetected=table("undetected"),
        lenient=table("lenient"),
        intended=table("intended"),
        ignored="".join(
            _item("* ", f"{title}: {', '.join(f'`{name}`' for name in names)}")
            for title, names in (
                ("Environment variables", ignored.VARIABLES),
                ("Broker attributes", ignored.ATTRIBUTES),
                ("Configuration", ignored.CONFIG),
                ("Shell options", ignored.SHELL_OPTIONS),
            )
        ),
        strict=_strict(is_common=True),
        lacking=_names([*ONLY_ERRORS, *(f"flux {name}" for name in LACKING)]),
        account=_listing({"flux account": _account_commands()}),
    )


def _releases(change: changes.Change | None) -> str:
    return f" (This applies to flux-core {change.since} and newer.)" if change else ""


def _table(rows: Iterable[tuple[str, ...]]) -> str:
    """A table whose first row is its header."""
    cells = (_item("     - " if column else "   * - ", text) for row in rows for column, text in enumerate(row))
    return ".. list-table::\n   :header-rows: 1\n\n" + "".join(cells)


def _item(bullet: str, text: str) -> str:
    """A list item. ``text`` marks code with single backticks."""
    marked = re.sub("``?([^`]+)``?", r"``\1``", text)
    indent = " " * len(bullet)
    return textwrap.fill(marked, 118, initial_indent=bullet, subsequent_indent=indent, break_on_hyphens=False) + "\n"


def _reference() -> str:
    return "\n".join([REFERENCE, *_fixtures(), *_settings(), *_hooks(), _environment()])


def _account_commands() -> set[str]:
    [topic] = (each for each in flux_topic().subtopics if each.name == "flux account")
    return {each.name.split()[-1] for each in topic.subtopics} - {command.name for command in account.REFUSED}


def _compatibility() -> str:
    for module in pkgutil.walk_packages(broker.__path__, f"{broker.__name__}."):
        importlib.import_module(module.name)
    common = {"ping", "rusage", "stats-clear", "config-reload", "debug"}
    services: dict[str, set[str]] = {}
    for service in _subclasses(Service):
        if service.name and service.__module__.startswith(broker.__name__):
            ignored = {"disconnect", "stats-get", *(common if service.is_module else ())}
            services.setdefault(service.name, set()).update(_working_methods(service) - ignored)
    services["accounting"] = {name.replace("-", "_") for name in _account_commands()}
    return COMPATIBILITY.format(strict=_strict(is_common=False), common=_names(common), services=_listing(services))


def _working_methods(service: type[Service]) -> set[str]:
    """A method that only explains why it is unsupported is annotated with NoReturn."""
    returns = {name: handler.__annotations__.get("return") for name, (handler, *_) in service._methods.items()}
    return {name for name, annotation in returns.items() if annotation != "NoReturn"}


def _subclasses(base: type[Service]) -> Iterator[type[Service]]:
    for each in base.__subclasses__():
        yield each
        yield from _subclasses(each)


def _listing(groups: dict[str, set[str]]) -> str:
    items = (
        f"`{name}`{': ' * bool(members)}{', '.join(sorted(members))}" for name, members in sorted(groups.items())
    )
    return "".join(_item("* ", item) for item in items)


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"``{name}``" for name in sorted(names))


def _heading(text: str, line: str) -> str:
    return f"{text}\n{line * len(text)}\n"


def _entry(signature: str, thing: object) -> str:
    return "\n".join([f"``{signature}``", textwrap.indent(API["plain"](inspect.getdoc(thing)), "    "), ""])


def _fixtures() -> Iterator[str]:
    yield _heading("Fixtures", "-")
    for name in plugin.__all__:
        fixture = getattr(plugin, name)
        yield _entry(name, getattr(fixture, "__wrapped__", fixture))


def _settings() -> Iterator[str]:
    yield _heading("Settings", "-")
    yield SETTINGS.format(
        tables="\n".join(_setting_tables()),
        source=_names(each.name for each in OF_INSTANCE if each.relative_to == "source"),
        both=_names(each.name for each in OF_INSTANCE if each.relative_to == "cwd, then source"),
        exclusive=_names(each.name for each in OF_INSTANCE if each.is_exclusive),
    )
    yield _heading("Markers", "-")
    yield "``pytest.mark.flux(size=4, ...)``"
    yield "    Configure the ``flux_instance`` of a test, class or module. Besides the settings above, it accepts:\n"
    yield textwrap.indent(TYPED_SETTINGS["describe"](OF_TEST), "    ") + "\n"
    yield _entry("pytest_flux.mark(size=4, ...)", pytest_flux.mark)
    marker, text = interface.FAULTS_MARKER.split(": ", 1)
    yield f"``pytest.mark.{marker}``\n{_sentence(f'the {text}')}"
    yield _heading("Options", "-")
    yield "This section lists the options other than those of the `settings`_.\n"
    yield "Each option ``--flux-NAME`` can also be set as ``flux_NAME`` in the ini file. The exceptions are"
    yield f"{_names(each.option for each in OPTIONS.values() if not each.has_ini)}.\n"
    yield "In a TOML file, a setting that takes several words or paths can also be an array of them:"
    yield '``flux_wrap = ["env", "A=1"]``. An array never parametrizes tests.\n'
    options = [each for each in OPTIONS.values() if each not in OF_INSTANCE]
    for group, title in GROUPS.items():
        yield _heading(title[0].upper() + title[1:], "~")
        yield f"See {_guide(group)}.\n"
        yield from (_option(each) for each in options if each.group == group)


def _guide(name: str) -> str:
    """A link to the guide for an option or a group of options, with the title of its page."""
    page = GUIDES[name].partition("#")[0]
    title = (DOCS / page).read_text(encoding="utf-8").partition("\n")[0]
    return f"`{title.replace('`', '')} <{GUIDES[name]}>`__"


def _option(option: Setting) -> str:
    text = option.help.replace("(default: True)", f"(on unless `{option.key}` is false)")
    link = f"    See {_guide(option.option)}.\n" if option.option in GUIDES else ""
    return f"``{option.usage}``\n{_sentence(text)}{link}"


def _sentence(help_text: str) -> str:
    """Plain help as an indented sentence, in which options, identifiers and quoted words are marked as code."""
    code = r"`[^`]+`|pip install '[^']+'|'-[^']+'|(?<![\w-])(?:--?[a-z][\w-]*|[\w,]+[_=.]\w+)"
    text = re.sub(code, lambda found: f"`{found[0].strip('`')}`", help_text)
    return _item("    ", f"{text[0].upper()}{text[1:]}.")


def _setting_tables() -> Iterator[str]:
    remaining = {each.name: each for each in OF_INSTANCE}
    tables = {group: [remaining.pop(name) for name in first] for group, (_, first) in SETTING_TABLES.items()}
    for setting in remaining.values():
        tables.get(setting.group, tables["other"]).append(setting)
    for group, (title, _) in SETTING_TABLES.items():
        yield _heading(title, "~")
        yield _table([("Keyword", "Default", "Option", "Description"), *map(_setting_row, tables[group])])


def _setting_row(setting: Setting) -> tuple[str, ...]:
    option = f"`{setting.option}`" if setting.group else "—"
    if setting.name == "rundir":
        option = f"`{OPTIONS['rundir'].option}` sets its parent"
    default = repr(setting.default).replace("'", '"')
    text = (setting.doc or setting.text).replace("``", "`")
    return f"`{setting.name}`", f"`{default}`", option, f"{text[0].upper()}{text[1:]}."


def _hooks() -> Iterator[str]:
    yield _heading("Hooks", "-")
    for name, hook in vars(hooks).items():
        if name.startswith("pytest_flux_"):
            yield _entry(f"{name}({', '.join(inspect.signature(hook).parameters)})", hook)


if __name__ == "__main__":
    for name, text in render().items():
        (DOCS / name).write_text(text, encoding="utf-8")
