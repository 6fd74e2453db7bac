"""Connections to any Flux, real or embedded, and the requests for its jobs, keys and resources, in pure Python.

``report/`` collects what has happened in an instance, and draws it as an HTML page.
"""

from pytest_flux.client.connection import Rpc
from pytest_flux.client.handle import Flux

__all__ = ["Flux", "Rpc"]
