"""Translate the messages of bash back to English, with the catalogs that bash and the C library have used.

Setting LC_MESSAGES for the script would be simpler, but it changes the script's output, and LC_ALL overrides it.
"""

from __future__ import annotations

import errno
import gettext
import glob
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property

from pytest_flux.instance.history.shell_errors import FILE
from pytest_flux.system.unpatched import open, os

_DIRECTORIES = ("/usr/share/locale", "/usr/share/locale-langpack")
_CONVERSION = re.compile(r"%(?:\d\$)?l?[cdsu]")
_WITHOUT_LINE_NUMBER = re.compile(rf"(?:\S*/)?(?:bash|sh|env): |{FILE}: (?=\S*/){FILE}: /\S+ ?: ")
"""The start of a message about a missing script or interpreter."""

_FOREIGN_PLACE = re.compile(r"/script: ?(?!line )[^\W\d]+[ :]*\d")
"""The start of a translated message of a batch script, which may have chosen its language itself."""


def languages_of(environ: Mapping[str, str]) -> list[str]:
    """The languages other than English that an environment selects for messages."""
    locale = environ.get("LC_ALL") or environ.get("LC_MESSAGES") or environ.get("LANG") or "C"
    names = [] if locale in ("C", "POSIX") else [*environ.get("LANGUAGE", "").split(":"), locale]
    return [match[0] for name in names if (match := re.match("[a-z]{2,3}", name)) and match[0] != "en"]


def translate(text: str, lines: Sequence[str], environ: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the possible English forms of those ``lines`` of ``text`` that are translated messages of bash."""
    # A bash from conda or Spack has its own catalogs.
    prefixes = (os.path.dirname(place) for place in environ.get("PATH", "").split(os.pathsep))
    directories = dict.fromkeys([*_DIRECTORIES, *(f"{prefix}/share/locale" for prefix in prefixes)])
    result: dict[str, list[str]] = {}
    languages = [""] if _FOREIGN_PLACE.search(text) else languages_of(environ)
    for language in dict.fromkeys(languages):
        unnumbered = set(filter(_WITHOUT_LINE_NUMBER.match, lines))
        for directory in directories:
            for path in sorted(glob.glob(f"{glob.escape(directory)}/{language}*/LC_MESSAGES/bash.mo")):
                catalog = _catalog(path)
                numbered = filter(catalog.place.search, lines) if catalog.place.search(text) else ()
                for line in unnumbered.union(numbered):
                    result.setdefault(line, []).append(catalog.to_english(line))
    return result


class _Catalog:
    def __init__(self, path: str) -> None:
        self._language = path.split("/")[-3]
        self._messages = _read(path)
        # Builtins have their own translation of the line number.
        forms = f"{self._messages.get(' line ', ' line ')}%d: ", f" {self._messages.get('line %d: ', 'line %d: ')}"
        self.place = re.compile(":(?:{})".format("|".join(_pattern(form, r"(\d+)") for form in forms)))

    @cached_property
    def _patterns(self) -> list[tuple[re.Pattern[str], str]]:
        """The pattern of each translation, with its original. The most specific come first."""
        messages = dict(self._messages)
        system_errors = set(map(os.strerror, errno.errorcode))
        for directory in _DIRECTORIES:
            if path := gettext.find("libc", directory, [self._language]):
                messages |= {english: text for english, text in _read(path).items() if english in system_errors}
        pairs = [(text.strip(), english.strip()) for english, text in messages.items()]
        pairs.sort(key=lambda pair: -len(_CONVERSION.sub("", pair[0])))
        return [
            (re.compile(f"(?:^|(?<=: )){_pattern(text, '(.*)')}$"), english)
            for text, english in pairs
            if english and text != english and "\n" not in english
        ]

    def to_english(self, line: str) -> str:
        start = ""
        if place := self.place.search(line):
            start, line = f"{line[: place.start()]}: line {place[1] or place[2]}: ", line[place.end() :]
        for pattern, english in self._patterns:
            if match := pattern.search(line):
                values = iter(match.groups())
                first, *others = _split(english)
                line = line[: match.start()] + first + "".join(next(values, "") + each for each in others)
        return start + line


_catalog = cache(_Catalog)


def _split(template: str) -> list[str]:
    # Adjacent values cannot be told apart.
    return re.split(f"(?:{_CONVERSION.pattern})+", template)


def _pattern(template: str, value: str) -> str:
    # In a locale with an 8-bit encoding, other characters than ASCII are lost.
    return re.sub(r"[^\0-\x7f]", "[\\g<0>\ufffd?]", value.join(map(re.escape, _split(template))))


def _read(path: str) -> dict[str, str]:
    with suppress(OSError, ValueError, LookupError), open(path, "rb") as file:
        # There is no public way to list the messages.
        messages = vars(gettext.GNUTranslations(file))["_catalog"]
        return {english: text for english, text in messages.items() if isinstance(english, str)}
    return {}
