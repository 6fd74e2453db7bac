"""Options in batch scripts (RFC 36)."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.embedded.commands.submit.nested import Directive, parse_directives

HEAD = "#!/bin/sh\n"


def test_directives() -> None:
    text = HEAD + '# flux: -N4 --job-name="a b" # words after this are none\n# flux:\n#\n# flux: -c2\ntrue\n# end\n'
    assert parse_directives(text) == [Directive(2, ["-N4", "--job-name=a b"]), Directive(5, ["-c2"])]


def test_comments_about_flux() -> None:
    assert parse_directives(HEAD + "# FLUX - a job\n# Flux: the -n option\n# FLUX-core\n# see flux --help\n") == []


def test_triple_quotes() -> None:
    text = (
        HEAD
        + '# FLUX: --setattr=x=\'\'\'a "b" c\'\'\'\n# FLUX: --conf="""\n# FLUX: [a]\n# FLUX:   b = 1\n# FLUX: """\n'
    )
    assert parse_directives(text) == [
        Directive(2, ['--setattr=x=a "b" c']),
        Directive(3, ["--conf=[a]\n  b = 1\n"]),
    ]
    apart = '# flux: --conf """\n# flux: a\n# flux: """\n# flux: -n1;\n'
    assert parse_directives(apart) == [Directive(1, ["--conf", "a\n"]), Directive(4, ["-n1", ";"])]


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ("# flux: -N2\ntrue\n# flux: -n1", "line 4: orphan 'flux:' detected: directives disabled after line 2"),
        (
            "# flux: -N2\n#flux: -n1",
            "line 3: sentinel changed from '# flux:' to '#flux:'\n\nAll directives .*[\\s\\S]*\n  # flux: # -n1\n",
        ),
        ('# flux: """x', "line 2: unclosed triple quote"),
        ('# flux: -S x="""\n# y', 'line 3: unterminated multi-line quote at line 2: `-S x="""\''),
        ('# flux: -S x="""\n# flux: a"""b', 'line 3: unclosed triple quote: a"""b'),
        ("# flux: 'x", "line 2: .+"),
        ("# flux: submit", "line 2: Unknown directive"),
    ],
)
def test_mistakes(lines: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_directives(HEAD + lines + "\n")


@given(st.text(alphabet="# flux:-n'\"\n", max_size=80))
def test_hostile_scripts(text: str) -> None:
    with suppress(ValueError):
        parse_directives(text)
