"""The generators. Each module here is one kind of input, and defines ``GENERATOR``."""

import importlib
import pkgutil

from tests.parity.generated.harness import Generator

KINDS = [module.name for module in pkgutil.iter_modules(__path__)]


def load(kind: str) -> Generator:
    return importlib.import_module(f"{__name__}.{kind}").GENERATOR
