"""The list of what a new release of flux-core changes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.parity.compare_release import differences, lacking, surface
from tests.parity.run_suite import failures, summarize

OLD = {
    "src/common/libflux/c.h": "enum kvs_op {\n FLUX_A = 1, /* FLUX_X */\n FLUX_B = 2\n};\n",
    "src/cmd/builtin/archive.c": 'optparse_reg_subcommand (p, "archive", a);\n'
    'optparse_reg_subcommand (p,\n "filemap", b);\n',
    "src/common/libflux/a.h": "int flux_first (flux_t *h);\n/* int flux_comment (void); */\n",
    "src/modules/job-x/x.c": '{ FLUX_MSGTYPE_REQUEST,\n "job-x.list",\n list_cb },\n'
    'flux_respond_pack (h, msg, "{s:i}", "count", n);\n',
    "src/cmd/flux-x.py": 'parser.add_argument("-a", "--all", help="x")\n',
    "doc/man5/flux-config-x.rst": "KEYS\n====\n\nsize\n   (optional) Default: ``1``.\n",
    "t/t1-x.t": "test_expect_success 'x lists' '\n\tflux x\n'\n",
}
NEW = {
    "src/common/libflux/c.h": "enum kvs_op {\n FLUX_A = 1,\n FLUX_B = 4,\n FLUX_C\n};\n#define FLUX_D (~0)\n",
    "src/cmd/builtin/archive.c": 'optparse_reg_subcommand (p, "archive", a);\n',
    "src/common/libflux/a.h": "int flux_first (flux_t *h, int flags);\n",
    "src/modules/job-x/x.c": OLD["src/modules/job-x/x.c"]
    + '{ FLUX_MSGTYPE_REQUEST, "stop", stop_cb },\njson_pack ("{s:s}", "parent", name);\n',
    "src/cmd/flux-y.c": "",
    "src/bindings/python/flux/core/handle.py": "from _flux._core import lib\nlib.flux_open\nlib.flux_first\n",
    "src/bindings/python/flux/count.py": "from _flux._count import ffi, lib\n",
    "t/python/t2-x.py": "def test_counts(self): ...\n",
    "src/cmd/flux-x.py": 'parser.add_argument("--everything", help="x")\n',
    "doc/man5/flux-config-x.rst": "KEYS\n====\n\nsize\n   (optional) Default: ``2``.\n",
    "t/t1-x.t": OLD["t/t1-x.t"] + "test_expect_success HAVE_JQ \\\n\t'x stops' '\n\tflux x stop\n'\n",
}


def _write(directory: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return directory


@pytest.mark.slow
def test_each_kind_of_change(tmp_path: Path) -> None:
    old, new = surface(_write(tmp_path / "old", OLD)), surface(_write(tmp_path / "new", NEW))
    lines = [line.partition("  = ")[0].strip() for line in differences(old, new)]
    assert lines == [
        "C modules",
        "+ _flux._core",
        "+ _flux._count",
        "C functions",
        "~ flux_first  (flux_t *h)  ->  (flux_t *h, int flags)",
        "constants",
        "~ FLUX_B  (2)  ->  (4)",
        "+ FLUX_C",
        "+ FLUX_D  ((~0))",
        "commands",
        "- flux-filemap",
        "+ flux-y",
        "services",
        "+ job-x.stop",
        "members",
        "+ job-x/x.c: parent",
        "options",
        "- flux-x: --all",
        "+ flux-x: --everything",
        "configuration",
        "~ flux-config-x: size  (1)  ->  (2)",
    ]
    titles = list(differences(old, new, with_tests=True))[len(lines) :]
    assert titles == ["\ntests", "  + python/t2-x.py: test_counts", "  + t1-x: x stops"]
    assert list(differences(new, new)) == []


def test_failures_of_the_suite_say_what_they_need() -> None:
    log = "ok 1 - a\n./t.t: 2: eval: /b/t/rpc: not found\nnot ok 2 - b\n#\tb\nnot ok 3 - c\nnot ok 4 - d # TODO\n"
    assert list(failures(log, "/b")) == ["b (needs a program in C)", "c"]


def test_a_file_of_the_suite_that_runs_no_test_fails() -> None:
    assert summarize("ok 1 - a\nok 2 # skip b\nnot ok 3 - c\n", "/b") == (1, ["failed: c"])
    assert summarize("unknown option\n", "/b") == (0, ["no test has run; the end of the log:", "unknown option"])


@pytest.mark.slow
def test_c_code_that_the_bindings_lack(tmp_path: Path) -> None:
    tree = _write(tmp_path, {**NEW, "src/common/libflux/b.h": "flux_t *flux_open (const char *uri, int flags);"})
    assert lacking(tree) == ["module _flux._count", "flux_first"]
