"""Replace attributes of modules, also of those that are only imported later."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import ModuleType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec


Place = tuple[Any, str, object]
"""An attribute to replace: its owner, its name and its new value."""

Places = Mapping[str, Callable[[Any], Iterable[Place]]]
"""For names of modules, functions that receive the module and yield the attributes to replace."""


class Replacements:
    """Applies ``tables`` to the loaded modules. Until :meth:`undo`, it is also an import hook for the others.

    With ``keeps_patches``, an attribute that someone else has replaced in the meantime is not restored.
    """

    def __init__(self, *tables: Places, keeps_patches: bool = False) -> None:
        self._tables = tables
        self._keeps_patches = keeps_patches
        self._replaced: list[tuple[Any, str, object, object]] = []

    def apply(self) -> None:
        """Replace the attributes."""
        # pyfakefs removes its finder by position, also between the phases of a test, so that one must stay first.
        sys.meta_path.insert(int(type(sys.meta_path[0]).__module__.startswith("pyfakefs.")), self)
        for name in dict.fromkeys(name for table in self._tables for name in table):
            if sys.modules.get(name) is not None:
                self._patch_module(name, sys.modules[name])

    def undo(self) -> None:
        """Restore the attributes."""
        if self in sys.meta_path:
            sys.meta_path.remove(self)
        while self._replaced:
            owner, name, value, ours = self._replaced.pop()
            if self._keeps_patches and vars(owner).get(name) is not ours:
                continue
            if value is None:
                # The owner had only inherited the original attribute, so remove the replacement.
                delattr(owner, name)
            else:
                setattr(owner, name, value)

    def changes_of(self, owner: object) -> list[tuple[str, object, object]]:
        """The name, the original and the replacement of each attribute of ``owner`` that has been replaced."""
        return [each[1:] for each in self._replaced if each[0] is owner]

    def _patch_module(self, name: str, module: ModuleType) -> None:
        for table in self._tables:
            try:
                places = list(table[name](module)) if name in table else []
            except AttributeError:
                # The project has a module of the same name, or the test has replaced the module with a fake.
                continue
            for owner, attribute, value in places:
                self._replaced.append((owner, attribute, vars(owner).get(attribute), value))
                setattr(owner, attribute, value)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module as the other finders do, and patch it once it has been executed."""
        if not any(name in table for table in self._tables) or self not in sys.meta_path:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _PatchingLoader(spec.loader, self._patch_module)  # type: ignore[assignment]
                return spec
        return None


class _PatchingLoader:
    def __init__(self, loader: Any, patch: Callable[[str, ModuleType], None]) -> None:  # noqa: ANN401
        self._loader = loader
        self._patch = patch

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._patch(module.__spec__.name, module)
