"""Flux instances for pytest: the `flux start` launcher, a pytest plugin and an embedded broker.

A test requests the fixture ``flux_instance``, and can call it to start more instances::

    def test_recovery(flux_instance, tmp_path):
        flux_instance.submit(["echo", "hello"]).check()
        flux_instance.dump(tmp_path / "dump.tar")
        recovered = flux_instance(size=1, recovery=tmp_path / "dump.tar", rundir=tmp_path / "run")
        assert recovered.run("flux jobs -a -no {name}").stdout.split() == ["echo"]

Outside pytest, use ``with pytest_flux.start(size=4) as flux:``. See ``FluxInstance``, ``Settings`` and ``Job``.

The public modules are ``pytest_flux``, ``pytest_flux.faults`` and ``pytest_flux.bindings``. All others are internal,
and may change between releases. Each of these folders imports only from later ones:

* ``plugin``: everything that needs pytest.
* ``instance``: ``FluxInstance``, with its settings, jobs, stand-ins and faults.
* ``launcher``: ``flux-start``, with the broker spawner, the PMI server and the exit timeout.
* ``embedded``: our own broker, ``flux`` command and bindings, the reader of dumps, and replay.
* ``clock``: virtual time.
* ``client``: connections to any Flux.
* ``sandbox``: the private view of the file system.
* ``storage``: databases and dump archives.
* ``findings``: the mistakes and notices that users are told about.
* ``environment``: what programs inherit, and whose they are.
* ``system``: services of the operating system.
* ``protocol``: Flux's messages and formats, without I/O.

PYTEST_DONT_REWRITE
"""

import sys

# This is not in a module of its own, because every `flux` command would have to import that. Tests of portable code
# patch sys.platform, so that alone does not prove that this is Windows.
_IS_WINDOWS = sys.platform == "win32" and sys.modules.get("posix") is None
_IS_SUPPORTED = not _IS_WINDOWS and sys.platform not in ("emscripten", "wasi")

if "pytest" in sys.modules:
    # This module must run before tests patch anything.
    from pytest_flux import _safeguards  # noqa: F401

if not _IS_SUPPORTED:
    from pytest_flux.system.unsupported import __path__ as _replacements

    __path__[:0] = _replacements
# Save an MPI launcher's variables before a conftest or a test can set any. A `flux` command starts without the module
# os, and has no use for them.
elif any(name.startswith(("PMI", "PALS", "I_MPI_PMI")) for name in getattr(sys.modules.get("os"), "environ", ())):
    from pytest_flux.environment import mpi_variables as _mpi_variables

    _mpi_variables.remember()


def __getattr__(name: str) -> object:
    # Tools look for private attributes in all modules, and do not expect an import.
    if name.startswith("_") and name not in ("__all__", "__version__"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pytest_flux._names import find_name

    return find_name(name)


def __dir__() -> list[str]:
    from pytest_flux._names import PLACES

    return sorted(PLACES)
