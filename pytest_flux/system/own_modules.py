"""The earlier home of ``OwnModules``. An alias in ``_moved.py`` would add that module to every pytest run."""

from pytest_flux.system.safeguards import OwnModules

__all__ = ["OwnModules"]
