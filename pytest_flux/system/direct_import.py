"""Import our own modules with less work than Python's general search.

A `flux` command spends half of its time on imports, and a tool that polls its jobs runs hundreds of commands. We know
where our modules are, and their bytecode is usually up to date, so this finder only checks that. In any other case,
it leaves the work to Python.
"""

import _imp
import marshal
import posix
import sys

# These are the classes of importlib.machinery. Importing that package would undo the saving.
from _frozen_importlib import ModuleSpec
from _frozen_importlib_external import MAGIC_NUMBER, SourceFileLoader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import CodeType

_HEADER_SIZE = 16


class DirectFinder:
    """A finder for ``sys.meta_path``."""

    @staticmethod
    def find_spec(name: str, path: "Sequence[str] | None" = None, target: object = None) -> ModuleSpec | None:
        """Return a spec if ``name`` is one of our modules or packages, and has a source file."""
        if not path or not name.startswith("pytest_flux.") or sys.pycache_prefix or sys.flags.optimize:
            return None
        last = name.rpartition(".")[2]
        for directory, stem in ((path[0], last), (f"{path[0]}/{last}", "__init__")):
            try:
                status = posix.stat(file := f"{directory}/{stem}.py")
            except OSError:
                continue
            cached = f"{directory}/__pycache__/{stem}.{sys.implementation.cache_tag}.pyc"
            spec = ModuleSpec(name, _Loader(name, file, cached, status), origin=file)
            spec.has_location, spec.cached = True, cached
            spec.submodule_search_locations = [directory] if stem == "__init__" else None
            return spec
        return None


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, cached: str, source: posix.stat_result) -> None:
        super().__init__(name, path)
        self._cached = cached
        # The header of bytecode that is validated by the time and size of its source (PEP 552).
        fields = (0, int(source.st_mtime), source.st_size)
        self._header = MAGIC_NUMBER + b"".join([(each & 0xFFFFFFFF).to_bytes(4, "little") for each in fields])

    def get_code(self, fullname: str) -> "CodeType | None":
        """Return the cached code if it is up to date. Otherwise, let Python compile the source."""
        # The header is only valid once, because the source may change before a second call.
        header, self._header = self._header, b""
        try:
            data = _read(self._cached)
        except OSError:
            data = b""
        if header and data.startswith(header):
            code: CodeType = marshal.loads(memoryview(data)[_HEADER_SIZE:])
            # The package may have been moved since it was compiled.
            _imp._fix_co_filename(code, self.path)  # type: ignore[attr-defined]
            return code
        return super().get_code(fullname)


def _read(path: str) -> bytes:
    descriptor = posix.open(path, posix.O_RDONLY)
    try:
        return posix.read(descriptor, posix.fstat(descriptor).st_size)
    finally:
        posix.close(descriptor)
