"""Adds to a package what is made from other files: its description, manual pages and completion scripts."""

from __future__ import annotations

import runpy
import shutil
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

LIBEXEC = "pytest_flux/embedded/libexec"

# pip checks `requires-python` only after it has run these hooks, which import our package. So this file must stay
# valid on old versions of Python.
if sys.version_info < (3, 14):  # noqa: UP036
    sys.exit(
        f"pytest-flux needs Python 3.14 or newer, but this is Python {sys.version_info[0]}.{sys.version_info[1]}; "
        "create the environment with a newer one, as in `python3.14 -m venv .venv`"
    )


def _can_build_flux_python() -> bool:
    """Whether the `flux` on PATH has the headers that the sdist of flux-python needs."""
    command = shutil.which("flux")
    return command is not None and (Path(command).resolve().parent.parent / "include/flux/core.h").exists()


class CustomBuildHook(BuildHookInterface):  # type: ignore[type-arg]
    """Adds what ``docs/manual.py`` writes to the files that go below the prefix of an installation."""

    _made = ""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write the files."""
        if sys.platform == "win32":
            # The manual needs modules that cannot be imported here, and files have no executable bits. The tag keeps
            # this incomplete wheel away from Linux.
            build_data["infer_tag"] = True
            return
        self._made = tempfile.mkdtemp(prefix="pytest-flux-")
        self._restore_modes(version, build_data)
        sys.path.insert(0, self.root)
        try:
            runpy.run_path(str(Path(self.root) / "docs" / "manual.py"))["write"](Path(self._made))
        finally:
            sys.path.remove(self.root)
        build_data["shared_data"][f"{self._made}/share"] = "share"
        if sysconfig.get_config_var("Py_GIL_DISABLED") and not _can_build_flux_python():
            self._omit_flux_python(build_data)

    def _restore_modes(self, version: str, build_data: dict[str, Any]) -> None:
        """Make exactly the scripts executable. After a trip through Windows, either no file has that bit, or all."""
        for path in Path(self.root, LIBEXEC).rglob("*"):
            if not path.is_file() or "__pycache__" in path.parts:
                continue
            is_script = path.read_bytes().startswith(b"#!")
            mode = path.stat().st_mode
            if is_script == bool(mode & 0o100):
                continue
            if version != "editable":
                # The sources may be read-only, or on a file system that ignores modes.
                name = path.relative_to(self.root).as_posix()
                copy = Path(self._made, name)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, copy)
                copy.chmod(0o755 if is_script else 0o644)
                build_data["force_include"][str(copy)] = name
            elif is_script:
                # An editable installation runs the sources themselves.
                path.chmod(mode | (mode & 0o444) >> 2)

    def _omit_flux_python(self, build_data: dict[str, Any]) -> None:
        """flux-python has no wheel for free-threaded Python, and no environment marker can express that."""
        for requirements in self.metadata.core.optional_dependencies.values():
            requirements[:] = [each for each in requirements if not each.startswith("flux-python")]
        # Keep installers from reusing this wheel for another interpreter.
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove them again."""
        if self._made:
            shutil.rmtree(self._made, ignore_errors=True)


class Description(MetadataHookInterface):
    """Makes README.rst the description, without links to files that are not in the package."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Set ``readme``."""
        describe = runpy.run_path(str(Path(self.root) / "docs" / "description.py"))["describe"]
        text = describe((Path(self.root) / "README.rst").read_text(encoding="utf-8"))
        metadata["readme"] = {"content-type": "text/x-rst", "text": text}
