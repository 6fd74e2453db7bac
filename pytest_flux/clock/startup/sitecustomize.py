"""Join the virtual clock of a test (pytest-flux), and then run the ``sitecustomize`` that this file hides, if any.

``follow(processes=True)`` puts this directory on PYTHONPATH. Where the package is installed,
``pytest_flux_clock.pth`` puts it first, also before a user's. Any Python may run this file, so it uses old syntax.
"""

# ruff: noqa: ANN001, ANN202, TID251
# mypy: ignore-errors

import os
import sys

_HERE = os.path.dirname(os.path.abspath(__file__))
_PACKAGE = os.path.dirname(os.path.dirname(_HERE))
_INTERNAL = ("embedded.", "environment.", "launcher.", "system.")
"""Each of our own ``python -c`` programs imports from one of these. A user's program imports the public names."""


def _is_own_program():
    """Whether this is `flux`, a broker or one of their helpers. They stay in real time, and must start fast."""
    arguments = getattr(sys, "orig_argv", [])[1:]
    while arguments and arguments[0].startswith("-"):
        option = arguments.pop(0)
        if option == "-m":
            return bool(arguments) and arguments[0].startswith("pytest_flux.")
        if option == "-c":
            return bool(arguments) and any("from pytest_flux." + name in arguments[0] for name in _INTERNAL)
    name = os.path.basename(arguments[0]) if arguments else ""
    is_helper = bool(arguments) and arguments[0].startswith(_PACKAGE + os.sep) and name != "py-runner"
    return is_helper or name in ("flux", "flux-start", "flux-broker")


def _join(directory):
    # Import the test's copy of the package, which this interpreter may not have installed. The package's neighbours
    # must not become visible, because they may be built for another Python.
    if "pytest_flux" not in sys.modules:
        from importlib.machinery import PathFinder

        spec = PathFinder.find_spec("pytest_flux", [os.path.dirname(_PACKAGE)])
        package = sys.modules["pytest_flux"] = type(sys)("pytest_flux")
        vars(package).update(__spec__=spec, __loader__=spec.loader, __file__=spec.origin, __path__=[_PACKAGE])
        spec.loader.exec_module(package)
    # If this process is pytest, it would warn that it has come too late to rewrite the plugin's assertions.
    package = sys.modules["pytest_flux"]
    package.__doc__ = (package.__doc__ or "") + "PYTEST_DONT_REWRITE"
    from pytest_flux.environment.python_path import prefer_installed

    # PYTHONPATH may contain modules with the names of standard modules.
    path = list(sys.path)
    prefer_installed()
    try:
        from pytest_flux.environment.following import report_off_clock

        join = report_off_clock
        if os.path.isdir(directory):
            from pytest_flux.clock.patching.joining import join
    finally:
        sys.path[:] = path
    join(directory)


def _install_host_names():
    from importlib.machinery import SourceFileLoader

    module = type(sys)("pytest_flux_host_names")
    SourceFileLoader(module.__name__, os.path.join(_PACKAGE, "embedded", "pedantic", "host_names.py")).exec_module(
        module
    )
    module.install()


def _run_hidden_module():
    this = sys.modules.pop(__name__)
    try:
        __import__("sitecustomize")
    except ImportError as error:
        if getattr(error, "name", "sitecustomize") != "sitecustomize":
            raise
    finally:
        sys.modules.setdefault(__name__, this)


sys.path[:] = [place for place in sys.path if os.path.abspath(place) != _HERE]
try:
    if "PYTEST_FLUX_HOSTS_FILE" in os.environ and sys.version_info >= (3, 8) and not _is_own_program():
        _install_host_names()
    _directory = os.environ.get("PYTEST_FLUX_FOLLOW", "")
    _can_join = sys.version_info >= (3, 10) and sys.implementation.name == "cpython"
    _is_in_job = "FLUX_JOB_ID" in os.environ or "FLUX_ENCLOSING_ID" in os.environ
    _is_invited = os.path.isdir(_directory) or (_directory and _is_in_job)
    if _can_join and not _is_own_program() and _is_invited:
        _join(_directory)
finally:
    _run_hidden_module()
