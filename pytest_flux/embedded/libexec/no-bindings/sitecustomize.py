"""Name the missing extra if a program of `flux python` dies of ``import flux`` (pytest-flux).

A module named `flux` could raise a better error, but programs that look for the bindings would find it. So we only
look at the uncaught exception, and otherwise leave no trace: not on the search paths, and not in ``sys.excepthook``.
"""

# mypy: ignore-errors

import atexit
import os
import sys

_HERE = os.path.dirname(os.path.abspath(__file__))


def _explain() -> None:
    error = getattr(sys, "last_value", None)
    if isinstance(error, ModuleNotFoundError) and error.name == "flux":
        print("flux-python: `import flux` needs the bindings: pip install 'pytest-flux[bindings]'", file=sys.stderr)


def _run_hidden_module() -> None:
    this = sys.modules.pop(__name__)
    try:
        __import__("sitecustomize")
    except ImportError as error:
        if error.name != "sitecustomize":
            raise
    finally:
        sys.modules.setdefault(__name__, this)


atexit.register(_explain)
sys.path[:] = [place for place in sys.path if place != _HERE]
if "PYTHONPATH" in os.environ:
    os.environ["PYTHONPATH"] = ":".join(place for place in os.environ["PYTHONPATH"].split(":") if place != _HERE)
_run_hidden_module()
