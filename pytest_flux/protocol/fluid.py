"""FLUIDs, the job ids of Flux (RFC 19, "Implementation").

A FLUID has 64 bits: 40 of a clock in milliseconds, 14 of the generator's id, 10 of a counter within a millisecond. It
is a plain integer in memory and in JSON; the other forms are for people and for keys of the KVS.

The parser tests for the forms in the order of flux-core's `fluid_parse`. Text with a ``.`` is dothex. Text with a
``-`` is words. Text that begins with ``ƒ`` or ``f`` is F58. Text that begins with a character of four bytes in UTF-8
is emoji. Any other text is a number: hexadecimal if it begins with ``0x``, otherwise decimal.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from functools import lru_cache

from pytest_flux.protocol.errors import FluxError, ProtocolError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_NAMESPACE_PREFIX = "job-"

# The table of job ids in emoji (RFC 19, "FLUID Emoji Encoding").

EMOJI = (
    "😃😄😁😆😅😂😉😊😍😘😚😋😜😝😏😒😌😔😪😷😵😲😳😨😰😥😢😭😱😖😣😞😓😩😫😤"
    "😡😠👿💀💩👹👺👻👽👾😺😸😹😻😼😽🙀😿😾🙈🙉🙊💌💘💝💖💗💓💞💕💟💔💛💚💙💜"
    "💋💯💢💥💫💦💨💬💤👋👌👈👉👆👇👍👎👊👏🙌👐🙏💅💪👂👃👀👅👄👶👦👧👱👨👩👴"
    "👵🙍🙎🙅🙆💁🙋🙇👮💂👷👸👳👲👰👼🎅💆💇🚶🏃💃👯🏂🏄🏊🛀👫💏💑👪👤👣🐵🐒🐶"
    "🐩🐺🐱🐯🐴🐎🐮🐷🐗🐽🐑🐫🐘🐭🐹🐰🐻🐨🐼🐾🐔🐣🐤🐥🐦🐧🐸🐢🐍🐲🐳🐬🐟🐠🐡🐙"
    "🐚🐌🐛🐜🐝🐞💐🌸💮🌹🌺🌻🌼🌷🌱🌴🌵🌾🌿🍀🍁🍂🍃🍄🍇🍈🍉🍊🍌🍍🍎🍏🍑🍒🍓🍅"
    "🍆🌽🌰🍞🍖🍗🍔🍟🍕🍳🍲🍱🍘🍙🍚🍛🍜🍝🍠🍢🍣🍤🍥🍡🍦🍧🍨🍩🍪🎂🍰🍫🍬🍭🍮🍯"
    "🍵🍶🍷🍸🍹🍺🍻🍴🔪🌏🗾🌋🗻🏠🏡🏢🏣🏥🏦🏨🏩🏪🏫🏬🏭🏯🏰💒🗼🗽🌁🌃🌄🌅🌆🌇"
    "🌉🎠🎡🎢💈🎪🚃🚄🚅🚇🚉🚌🚑🚒🚓🚕🚗🚙🚚🚲🚏🚨🚥🚧🚤🚢💺🚀🕛🕐🕑🕒🕓🕔🕕🕖"
    "🕗🕘🕙🕚🌑🌓🌔🌕🌙🌛🌟🌠🌌🌀🌈🌂🔥💧🌊🎃🎄🎆🎇🎈🎉🎊🎋🎍🎎🎏🎐🎑🎀🎁🎫🏆"
    "🏀🏈🎾🎳🎣🎽🎿🎯🔫🎱🔮🎮🎰🎲🃏🀄🎴🎭🎨👓👔👕👖👗👘👙👚👛👜👝🎒👞👟👠👡👢"
    "👑👒🎩🎓💄💍💎🔊📢📣🔔🎼🎵🎶🎤🎧📻🎷🎸🎹🎺🎻📱📲📞📟📠🔋🔌💻💽💾💿📀🎥🎬"
    "📺📷📹📼🔍🔎💡🔦🏮📔📕📖📗📘📙📚📓📒📃📜📄📰📑🔖💰💴💵💸💳💹📧📨📩📤📥📦"
    "📫📪📮📝💼📁📂📅📆📇📈📉📊📋📌📍📎📏📐🔒🔓🔏🔐🔑🔨💣🔧🔩🔗📡💉💊🚪🚽🚬🗿"
    "🏧🚹🚺🚻🚼🚾🚫🚭🔞🔃🔙🔚🔛🔜🔝🔯🔼🔽🎦📶📳📴💱💲🔱📛🔰🔟🔠🔡🔢🔣🔤🆎🆑🆒"
    "🆓🆔🆕🆖🆗🆘🆙🆚🈁🈶🈯🉐🈹🈚🈲🉑🈸🈴🈳🈺🈵🔴🔵🔶🔷🔸🔹🔺🔻💠🔘🔳🔲🏁🚩🎌"
)
"""Digits of base 576: the value of an emoji is its position here."""


_DIGITS = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
_MAX_F58 = 12
_MAX_EMOJI = 7
_MAX = 2**64 - 1
_SEQUENCE_BITS = 10
_GENERATOR_BITS = 14
# RFC 19 has 40 bits for the time. The highest bit cannot be used, because jansson's integers are signed.
_TIMESTAMP_BITS = 39
MAX_GENERATOR = (1 << _GENERATOR_BITS) - 1
_SPACE = " \t\n\v\f\r"

_MAX_WORDS = 80

FORMS = ("dec", "hex", "dothex", "kvs", "f58", "f58plain", "emoji", "words")
"""The forms of job ids that `flux job id --to` and :func:`encode_fluid` accept."""


class NoWordsError(ProtocolError):
    """The package mnemonicode, which has the list of words, is not installed."""


_sign = "ƒ"


def write_ascii(is_ascii: bool) -> None:
    """Let :func:`f58` begin ids with ``f`` instead of ``ƒ`` in this process, for terminals that cannot show ``ƒ``."""
    global _sign  # noqa: PLW0603 - a setting of the process, like its locale
    _sign = "f" if is_ascii else "ƒ"


def f58(fluid: int) -> str:
    """The form that people see: ``ƒ`` (or ``f``, see :func:`write_ascii`) and base58 digits without leading zeros."""
    return _sign + _encode_digits(fluid, _DIGITS)


def f58plain(fluid: int) -> str:
    """F58 that begins with ``f``, for places that take ASCII only."""
    return "f" + _encode_digits(fluid, _DIGITS)


def f58_for(fluid: int, environ: Mapping[str, str]) -> str:
    """F58 as a program with this environment prints it: with ``ƒ``, unless :func:`wants_ascii` says otherwise."""
    return f58plain(fluid) if wants_ascii(environ) else "ƒ" + _encode_digits(fluid, _DIGITS)


def wants_ascii(environ: Mapping[str, str]) -> bool:
    """Whether a program with this environment writes job ids without ``ƒ``.

    flux-core asks the C library for the locale (src/common/libutil/fluid.c). The C library uses the first of LC_ALL,
    LC_CTYPE and LANG that is not empty. A locale whose name has no character set is not UTF-8 (setlocale(3)).
    A modelled site may have a Flux that was built never to write ``ƒ`` (``environment/site_environ.py``).
    """
    locale = next(filter(None, (environ.get(name) for name in ("LC_ALL", "LC_CTYPE", "LANG"))), "C")
    has_utf8 = locale.upper().partition(".")[2].partition("@")[0] in ("UTF-8", "UTF8")
    return not has_utf8 or "FLUX_F58_FORCE_ASCII" in environ or "PYTEST_FLUX_SITE_ASCII" in environ


def _encode_digits(fluid: int, alphabet: str) -> str:
    fluid, digits = _checked(fluid), ""
    while fluid:
        fluid, rest = divmod(fluid, len(alphabet))
        digits = alphabet[rest] + digits
    return digits or alphabet[0]


def dothex(fluid: int) -> str:
    """Encode a FLUID as four groups of four hexadecimal digits, with dots between them."""
    text = f"{fluid:016x}"
    return f"{text[:4]}.{text[4:8]}.{text[8:12]}.{text[12:]}"


def kvs_key(fluid: int, name: str = "") -> str:
    """The key of a job's directory in the KVS, or of one entry in it (RFC 16, "Primary KVS Namespace")."""
    directory = _job_directory(fluid)
    return f"{directory}.{name}" if name else directory


@lru_cache(1024)
def _job_directory(fluid: int) -> str:
    return "job." + dothex(fluid)


def kvs_namespace(fluid: int) -> str:
    """The name of a running job's namespace in the KVS (RFC 16, "Guest KVS Namespace")."""
    return f"{_NAMESPACE_PREFIX}{fluid}"


def is_job_namespace(name: str) -> bool:
    """Whether a namespace in the KVS is named like that of a job."""
    return name.startswith(_NAMESPACE_PREFIX)


def emoji(fluid: int) -> str:
    """Encode a FLUID in base 576, with emoji as digits (RFC 19, "FLUID Emoji Encoding")."""
    return _encode_digits(fluid, EMOJI)


def words(fluid: int) -> str:
    """Encode a FLUID as six English words (RFC 19, mnemonic encoding).

    Raises ProtocolError if the package mnemonicode is missing.
    """
    return str(_mnemonicode().mnformat(fluid.to_bytes(8, "little")))


def encode_fluid(fluid: int, form: str = "f58") -> str:
    """A FLUID in one of the :data:`FORMS`, named in any letter case. Raises ProtocolError for an unknown form.

    The form "words" also raises ProtocolError if the package mnemonicode is not installed.
    """
    encoders: dict[str, Callable[[int], str]] = {
        "dec": str,
        "hex": hex,
        "dothex": dothex,
        "kvs": kvs_key,
        "f58": f58,
        "f58plain": f58plain,
        "emoji": emoji,
        "words": words,
    }
    if form.lower() not in encoders:
        raise ProtocolError("unknown job id format", form[:40])
    return encoders[form.lower()](fluid)


def parse_fluid(text: str | int) -> int:
    """The FLUID in ``text``, which may have any form; integers are returned as they are. Raises ProtocolError."""
    if isinstance(text, int):
        return _checked(text)
    # The KVS key of a job is "job." and its id in dothex. flux-core skips that prefix before any form.
    stripped = text.lstrip(_SPACE).removeprefix("job.")
    try:
        if "." in stripped:
            return _parse_dothex(stripped)
        if "-" in stripped:
            return _parse_words(stripped)
        if stripped[:1] in ("ƒ", "f"):
            return _parse_digits(stripped[1:], _DIGITS, _MAX_F58)
        if stripped[:1] > "\uffff":
            return _parse_digits(stripped.rstrip(_SPACE), EMOJI, _MAX_EMOJI)
        return _parse_integer(stripped.rstrip(_SPACE))
    except NoWordsError:
        raise
    except (KeyError, ValueError):
        raise ProtocolError("not a job id", repr(text[:80])) from None


def _checked(fluid: int) -> int:
    if not 0 <= fluid <= _MAX:
        raise ProtocolError("not a job id", str(fluid)[:80])
    return fluid


def _parse_dothex(text: str) -> int:
    groups = text.split(".")
    if len(groups) != 4 or not all(0 < len(group) <= 4 and group.isalnum() for group in groups):
        raise ValueError
    fluid = 0
    for group in groups:
        fluid = fluid << 16 | int(group, 16)
    return fluid


def _parse_digits(digits: str, alphabet: str, longest: int) -> int:
    if not 0 < len(digits) <= longest:
        raise ValueError
    fluid = 0
    for digit in digits:
        fluid = fluid * len(alphabet) + alphabet.index(digit)
    return _checked(fluid)


def _parse_words(text: str) -> int:
    found = "".join(letter if letter.isalpha() else " " for letter in text[: _MAX_WORDS + 1].lower()).split()
    if len(found) != 6 or len(text) > _MAX_WORDS:
        raise ValueError
    data: bytes = _mnemonicode().mnparse("-".join(found[:3]) + "--" + "-".join(found[3:]))
    return int.from_bytes(data, "little")


def _mnemonicode() -> Any:  # noqa: ANN401 - it has no types
    """Import the package mnemonicode, which encodes numbers as words."""
    try:
        import mnemonicode
    except ImportError:
        raise NoWordsError(
            "job ids in words need the package mnemonicode: pip install 'pytest-flux[words]'"
        ) from None
    return mnemonicode


def _parse_integer(text: str) -> int:
    # Check the length first: int() is slow on long texts.
    if not text.isascii() or not 0 < len(text) <= 20:
        raise ValueError
    if text.startswith("0x"):
        if not text[2:].isalnum():
            raise ValueError
        return _checked(int(text, 16))
    # Accept a leading "+", as strtoull(3) does.
    digits = text.removeprefix("+")
    if not digits.isdigit():
        raise ValueError
    return _checked(int(digits))


class FluidGenerator:
    """Generates ascending FLUIDs. ``now`` is the caller's time in milliseconds. It may be the same in several calls.

    ``timestamp`` is the time at which the instance's own clock starts. After a restart, ``timestamp`` must be later
    than the time in the newest id.
    """

    def __init__(self, generator: int, timestamp: int, now: int) -> None:
        if not 0 <= generator < 1 << _GENERATOR_BITS:
            raise ProtocolError("generator id out of range", str(generator))
        self._generator = generator
        self._offset = timestamp - now
        self._timestamp = timestamp
        self._sequence = 0

    def timestamp(self, now: int) -> int:
        """The time of the instance's clock. FluxError EOVERFLOW if that time is too large for an id."""
        if now + self._offset > self._timestamp:
            self._timestamp = now + self._offset
            self._sequence = 0
        return self._checked_timestamp()

    def _checked_timestamp(self) -> int:
        if self._timestamp >> _TIMESTAMP_BITS:
            # If the time is too large for an id, flux-core also returns an error, but with an arbitrary errno.
            raise FluxError(
                errno.EOVERFLOW,
                f"no job ids are left: they last for 2**{_TIMESTAMP_BITS} ms (17.4 years) from an instance's first "
                "job; start a new instance, with clock.start set to any date",
            )
        return self._timestamp

    def generate(self, now: int) -> int:
        """A new FLUID. FluxError as for :meth:`timestamp`.

        After 1023 ids in a millisecond, flux-core waits for the next millisecond. Waiting would block the broker, so
        this method advances the clock instead: ids stay unique and in order.
        """
        self.timestamp(now)
        if self._sequence + 1 >= 1 << _SEQUENCE_BITS:
            self._timestamp += 1
            self._sequence = 0
        timestamp = self._checked_timestamp()
        fluid = timestamp << (_GENERATOR_BITS + _SEQUENCE_BITS) | self._generator << _SEQUENCE_BITS | self._sequence
        self._sequence += 1
        return fluid


def nested_origin(jobs: str) -> tuple[int, int]:
    """Return a generator id and a first timestamp for the instance inside ``jobs``, a path such as ``ƒ2/ƒ3``.

    Real instances give their jobs different ids because their timing differs. Ours are alike, so an id that a tool
    sends to the wrong instance would name a job there too. The values depend only on the path, so that a run on a
    virtual clock can be repeated. The outermost instance, whose path is empty, gets ``(0, 1)``.
    """
    from zlib import crc32

    # The path has each id as it is shown, which depends on the locale.
    path = jobs.strip("/").replace("ƒ", "f")
    if not path:
        return 0, 1
    # flux-core reserves the highest generator id.
    rest, generator = divmod(crc32(path.encode(errors="replace")), (1 << _GENERATOR_BITS) - 2)
    return generator + 1, rest % 1000 + 1


def fluid_timestamp(fluid: int) -> int:
    """The clock part of a FLUID, in milliseconds."""
    return fluid >> (_GENERATOR_BITS + _SEQUENCE_BITS)
