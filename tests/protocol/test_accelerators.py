"""CPython's private C modules are optional."""

import subprocess
import sys

PROGRAM = """
import sys
sys.modules.update(dict.fromkeys(sys.argv[1:]))
if sys.argv[1:]:
    # The public `string` needs `_string` today, so give it a replacement, as a later Python would.
    import types
    sys.modules["string"] = types.SimpleNamespace(Formatter=lambda: types.SimpleNamespace(parse=REAL_PARSE))

from pytest_flux.protocol.accelerators import parse_format
from pytest_flux.protocol.json_value import compact, compact_ascii, compact_long, decode_json
from pytest_flux.protocol.record import NamedTuple

class Pair(NamedTuple):
    __annotations__ = {"left": int, "right": int}

value = {"a": [1, 2.5, None, "\\u00e9\\n"]}
print(ascii([compact(value), compact_ascii(value), compact_long(value), decode_json(compact(value))]))
print(Pair(1, 2).right, list(parse_format("id {id!F:>5}")))
for text in ("NaN", "1e999", "9" * 20, "[1,]", "1 2"):
    try:
        decode_json(text)
    except ValueError:
        print("rejected")
"""


def test_fallbacks_give_the_same_results():
    def run(*missing):
        program = f"from _string import formatter_parser as REAL_PARSE\n{PROGRAM}"
        return subprocess.check_output([sys.executable, "-c", program, *missing], text=True, timeout=60)

    expected = run()
    assert expected.count("rejected") == 5
    assert "2 [('id ', 'id', '>5', 'F')]" in expected
    assert run("_json", "_string", "_collections") == expected
