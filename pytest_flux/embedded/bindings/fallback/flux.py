"""Become this Python's own package `flux`, or else that of pytest's installation: see `pytest_flux.bindings`.

PYTHONPATH comes before site-packages, so it cannot name a package that is only to be used if there is no other. This
module takes that place, and then runs the real package in its own namespace. Any Python may import it.
"""

# mypy: ignore-errors


def _find_package():  # noqa: ANN202
    import os
    import sys
    from importlib.machinery import PathFinder

    places = list(sys.path)
    if sys.version_info >= (3, 10):  # noqa: UP036 - any Python may import this file
        places += filter(None, os.environ.get("PYTEST_FLUX_LIBRARIES", "").split(os.pathsep))
    # Under tox, the path may have this directory of two installations.
    ours = "/pytest_flux/embedded/bindings/fallback"
    found = PathFinder.find_spec(__name__, [place for place in places if not str(place).endswith(ours)])
    if found is None:
        raise ModuleNotFoundError("No module named 'flux'", name=__name__)
    return found


def _become(found):  # noqa: ANN001, ANN202
    import sys
    from importlib.util import module_from_spec

    # Other threads may already wait for this module and its spec, so change both instead of replacing them.
    module, spec = sys.modules[__name__], __spec__
    attributes = vars(module_from_spec(found))
    vars(spec).update(vars(found))
    namespace = vars(module)
    for name in ("_find_package", "_become", "__file__", "__cached__"):
        namespace.pop(name, None)
    namespace.update(attributes, __spec__=spec)
    if found.origin not in (None, "namespace"):
        found.loader.exec_module(module)


_become(_find_package())
