"""The columns of the table of settings."""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from pytest_flux.instance.setting_table.kinds import Kind


class Setting(NamedTuple):
    """One setting of an instance, of a test or of the run."""

    name: str
    kind: Kind
    default: Any
    group: str = ""
    """The section of ``pytest --help``. Without one, the setting has neither an option nor an ini key."""
    text: str = ""
    """The help of the option and the ini key."""
    doc: str = ""
    """The description of the keyword in the reference, if that needs more than ``text``."""
    option_name: str = ""
    """The NAME in ``--flux-NAME`` and ``flux_NAME``, if it differs from the keyword."""
    has_ini: bool = True
    relative_to: Literal["cwd", "source", "cwd, then source"] = "cwd"
    """The base of a relative path.

    With ``cwd``, the code that uses the path gets it as it was given. The *source* is the ini file for an ini key,
    pytest's initial directory for an option, and the test's file for a keyword.
    """
    is_exclusive: bool = False
    """Whether only one instance at a time can use the value, so that a second one does not inherit it."""
    is_defining: bool = True
    """Whether an existing instance (``--flux-uri``) must have this value for a test to run on it."""

    @property
    def key(self) -> str:
        """The ini key, which is also the attribute of ``config.option``."""
        return f"flux_{self.option_name or self.name}"

    @property
    def option(self) -> str:
        """The command line option."""
        return f"--{self.key.replace('_', '-')}"

    @property
    def usage(self) -> str:
        """The option with its argument, as manuals show it."""
        if "const" in self.kind.argparse:
            return f"{self.option}[={self.kind.metavar}]"
        return f"{self.option}={self.kind.metavar}" if self.kind.metavar else self.option

    @property
    def help(self) -> str:
        """The complete help of the option and the ini key."""
        if self.kind.is_repeatable:
            return f"{self.text}; repeatable (one per line in the ini file)"
        return f"{self.text} (default: {self.default})" if self.default else self.text

    def check(self, value: object) -> Any:  # noqa: ANN401 - depends on the kind
        """Return the value of a keyword in its normal form. Raises ValueError, which names the keyword."""
        if value is self.default:
            return value
        try:
            return self.kind.check(value)
        except ValueError as error:
            raise ValueError(f"{self.kind.quote(self.name, value)}: {error}") from None
