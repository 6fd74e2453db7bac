"""Replaces the C modules of `flux-python`: see `pytest_flux.bindings`.

This directory can be on PYTHONPATH of a Python that has no pytest-flux installed. Then `pytest_flux` is loaded from
the directory that contains this file, and sys.path is not changed. A Python that has pytest-flux uses its own copy.

If the C modules beside the Python files of `flux` can be loaded, ``environment/bindings_choice.py`` decides
whether they are used instead of this package. A Python that is too old for pytest-flux always uses them.

Modules that have no replacement here (`_rhwloc_treepool`, which needs hwloc and no Flux) come from the next `_flux`
on sys.path, if there is one.
"""

import importlib.util
import os
import pkgutil
import sys


def _hand_over() -> bool:
    """Use the C modules beside the Python files of `flux` instead of this package, if they are the choice."""
    try:
        spec = importlib.util.find_spec("flux")
    except ValueError:
        return False
    if spec is None or not spec.origin:
        return False
    # `flux env` names a directory with links to `flux` and to this package.
    roots = (os.path.dirname(os.path.dirname(file)) for file in (spec.origin, os.path.realpath(spec.origin)))
    places = (os.path.join(root, __name__) for root in roots)
    beside = next((place for place in places if os.path.realpath(place) != os.path.realpath(__path__[0])), "")
    if not os.path.isdir(beside):
        return False
    own, is_chosen = list(__path__), False
    __path__[:] = [beside]
    try:
        is_chosen = _try_c_module()
    finally:
        if not is_chosen:
            __path__[:] = own
            globals().pop("_core", None)
            # cffi registers the second name.
            for name in ("_core", "_core.lib"):
                sys.modules.pop(f"{__name__}.{name}", None)
    return is_chosen


def _try_c_module() -> bool:
    try:
        importlib.import_module(f"{__name__}._core")
    except ImportError:
        return False
    if sys.version_info < (3, 10):  # noqa: UP036 - any Python may import this file
        return True
    _load()
    from pytest_flux.embedded.bindings.process_list import hide_new_fields
    from pytest_flux.environment.bindings_choice import keeps_c_module

    if not keeps_c_module():
        return False
    _record_c_module()
    hide_new_fields()
    return True


def _record_c_module() -> None:
    from pytest_flux.environment.login_node import instance_uri
    from pytest_flux.findings.failed_calls import C_BINDINGS, FailedCall, record

    record(FailedCall(C_BINDINGS), instance_uri(os.environ))


def _load() -> None:
    if importlib.util.find_spec("pytest_flux") is not None:
        return
    package = os.path.abspath(os.path.join(os.path.realpath(os.path.dirname(__file__)), "..", "..", "..", ".."))
    spec = importlib.util.spec_from_file_location(
        "pytest_flux", os.path.join(package, "__init__.py"), submodule_search_locations=[package]
    )
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules["pytest_flux"] = module
    spec.loader.exec_module(module)


if not _hand_over():
    _load()
    __path__ = pkgutil.extend_path(__path__, __name__)
    from pytest_flux.embedded.bindings import process_list as _process_list
    from pytest_flux.embedded.bindings import rlimits as _rlimits

    _process_list.hide_new_fields()
    _rlimits.keep_signed()
