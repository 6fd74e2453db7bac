"""The kinds of settings whose values are paths. ``kinds.py`` describes the methods."""

# ruff: noqa: ANN401, D102 - values have any type, and the base class documents the methods

from __future__ import annotations

from typing import Any

from pytest_flux.instance.setting_table.kinds import Kind


class Path(Kind):
    """One path, which stays as it was given."""

    annotation = "Path"
    metavar = "PATH"

    def check(self, value: Any) -> Any:
        if not is_path(value):
            raise ValueError("expected a path or None")
        return value


class Directory(Path):
    """The path of a directory, which is made absolute."""

    def check(self, value: Any) -> str:
        return _absolute(super().check(value), "the path of a directory")


class PathOrFlag(Path):
    """A path, True for a default path, or False."""

    annotation = "bool | Path | None"

    def check(self, value: Any) -> Any:
        if value is None or isinstance(value, bool):
            return bool(value)
        if not is_path(value):
            raise ValueError("expected a path, True or False")
        return value


class Paths(Path):
    """A path or a tuple of paths, which are made absolute."""

    annotation = "Path | tuple[Path, ...]"

    def parse_array(self, words: list[str]) -> tuple[str, ...]:
        return tuple(words)

    def check(self, value: Any) -> Any:
        expected = "the path of a file or directory, or a tuple of paths"
        if value and isinstance(value, tuple):
            return tuple(_absolute(each, expected) for each in value)
        return _absolute(value, expected)


class Directories(Paths):
    """Any number of directories, which may start with ``~``. In text, commas or line breaks separate them."""

    checked_annotation = "tuple[str, ...]"
    metavar = "DIR,..."

    def parse(self, text: Any) -> Any:
        return self.parse_array(split_paths(str(text)))

    def parse_array(self, words: list[str]) -> tuple[str, ...]:
        return tuple(map(_expand_home, words))

    def check(self, value: Any) -> Any:
        paths = value if isinstance(value, tuple) else (value,)
        return tuple(_absolute(_expand_home(each), "the path of a directory, or a tuple of paths") for each in paths)


class Sandbox(Directories):
    """Absolute directories, True for a sandbox without any, or False for no sandbox."""

    annotation = checked_annotation = "bool | Path | tuple[Path, ...]"
    metavar = "DIR,...|true|false"

    def parse(self, text: Any) -> Any:
        word = str(text).lower()
        return word == "true" if word in ("true", "false") else super().parse(text)

    def check(self, value: Any) -> Any:
        from pytest_flux.sandbox import SandboxError
        from pytest_flux.sandbox.policy import parse_directories

        try:
            # An empty tuple must not turn the protection off.
            return parse_directories(value) or True
        except SandboxError as error:
            raise ValueError(str(error)) from None


def split_paths(text: str) -> list[str]:
    """The paths between commas or line breaks."""
    words = map(str.strip, text.replace("\n", ",").split(","))
    return [word for word in words if word]


def is_path(value: object) -> bool:
    """Whether a value is a string or a path object."""
    return isinstance(value, str) or hasattr(value, "__fspath__")


def _expand_home(value: Any) -> Any:
    from pytest_flux.system.unpatched import os

    return os.path.expanduser(value) if is_path(value) else value


def _absolute(value: Any, expected: str) -> str:
    """The test may change its working directory before the instance starts."""
    from pytest_flux.system.unpatched import os

    path = os.fsdecode(value) if is_path(value) else ""
    if not path or "\0" in path:
        raise ValueError(f"expected {expected}")
    return os.path.abspath(path)
