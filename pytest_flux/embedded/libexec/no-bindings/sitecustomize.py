"""Say how to install the bindings if a program of `flux python` dies of ``import flux`` (pytest-flux).

A module named `flux` could raise a better error, but programs that look for the bindings would find it. So we only
look at the uncaught exception, and otherwise leave no trace: not on the search paths, and not in ``sys.excepthook``.
"""

# mypy: ignore-errors

import atexit
import os
import sys

_HERE = os.path.dirname(os.path.abspath(__file__))
_PACKAGE = os.path.normpath(f"{_HERE}/../../..")


def _explain(command: str) -> None:
    error = getattr(sys, "last_value", None)
    if isinstance(error, ModuleNotFoundError) and error.name == "flux":
        print(f"flux-python: `import flux` needs the bindings: {command}", file=sys.stderr)


def _prepare() -> None:
    """Use the copy of the package that has put us there. Unless it was loaded before, forget it afterwards."""
    modules, finders = set(sys.modules), list(sys.meta_path)
    package = type(sys)("pytest_flux")
    package.__path__ = [_PACKAGE]
    is_borrowed = sys.modules.setdefault(package.__name__, package) is package
    try:
        from pytest_flux.environment.bindings_remedy import install_command
        from pytest_flux.environment.child_environment import withdraw

        atexit.register(_explain, install_command())
        withdraw(os.environ, "bindings", _HERE)
    finally:
        if is_borrowed:
            sys.meta_path[:] = finders
            for name in sys.modules.keys() - modules:
                del sys.modules[name]


sys.path[:] = [place for place in sys.path if place != _HERE]
_prepare()
# Give way to the module that this one hides. If there is none, `site` expects this ImportError.
del sys.modules[__name__]
__import__("sitecustomize")
