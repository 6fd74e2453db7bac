"""``--caliper-profile``: record the requests that a broker serves as regions of Caliper.

The launcher asks for this with the attribute ``broker.caliper``. The ``CALI_*`` variables cannot be the trigger,
because users set them for their own programs. Caliper writes its output when the process exits; an explicit flush
would create a second file.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from pytest_flux.embedded.broker.caliper_output import own_file_settings, own_recipes
from pytest_flux.embedded.broker.core.log import BrokerLog
from pytest_flux.embedded.broker.core.router import Receiver, Router
from pytest_flux.protocol.message import Message
from pytest_flux.protocol.stdlog import LOG_ERR

_LIBRARY = "libcaliper.so"
_RECIPES = "CALI_CONFIG"
_TOPIC = b"flux.message.topic"
_CALI_TYPE_STRING = 4
# Caliper's reports treat only attributes with this property as regions.
_CALI_ATTR_NESTED = 256


def profile_requests(router: Router, log: BrokerLog) -> None:
    """Record the rank, and each request from now on. Without a usable library, log an error instead."""
    try:
        # Python can be built without this module.
        import ctypes

        library = ctypes.CDLL(_LIBRARY)
        begin, end = library.cali_begin_string_byname, library.cali_end_byname
        for variable, path in own_file_settings(os.environ, router.rank):
            library.cali_config_set(variable.encode(), os.fsencode(path))
        with _own_recipes_exported(router.rank, log):
            library.cali_create_attribute(_TOPIC, _CALI_TYPE_STRING, _CALI_ATTR_NESTED)
        library.cali_begin_int_byname(b"flux.rank", router.rank)
    except (ImportError, OSError, AttributeError) as error:
        # All ranks run on one host, so the others would only repeat the line.
        if router.rank == 0:
            need = "a Python with ctypes" if isinstance(error, ImportError) else f"{_LIBRARY} on LD_LIBRARY_PATH"
            log.write(LOG_ERR, f"--caliper-profile is ignored: {error}; it needs {need}")
        return
    call_service = router.call_service

    def call_in_region(service: Receiver, message: Message) -> bool:
        begin(_TOPIC, (message.topic or "").encode(errors="replace"))
        try:
            return call_service(service, message)
        finally:
            end(_TOPIC)

    router.call_service = call_in_region


@contextmanager
def _own_recipes_exported(rank: int, log: BrokerLog) -> Iterator[None]:
    """Caliper reads this setting only from the environment, in its first call. Programs must get the user's value."""
    if recipes := os.environ.get(_RECIPES):
        own = own_recipes(recipes, rank)
        os.environ[_RECIPES] = own or ""
        if own is None and rank == 0:
            reason = "load() could make them overwrite the output of jobs; use a built-in recipe to profile them"
            log.write(LOG_ERR, f"--caliper-profile: brokers ignore {_RECIPES}={recipes}, because {reason}")
    try:
        yield
    finally:
        if recipes:
            os.environ[_RECIPES] = recipes
