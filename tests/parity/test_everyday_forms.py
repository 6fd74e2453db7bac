"""Less common forms of everyday commands, which work in the same way on both engines."""

from __future__ import annotations

import errno
import json

import pytest

import pytest_flux

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def flux(engine):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(broker=engine.name) as instance:
            yield instance


def test_a_script_can_begin_with_flux_python(flux, tmp_path):
    script = tmp_path / "report"
    script.write_text("#!/usr/bin/env flux-python\nimport sys\nprint(sys.argv[1:])\n")
    script.chmod(0o755)
    assert flux.run([script, "two words"], check=True).stdout == "['two words']\n"
    assert flux.submit([script, "a"]).output().stdout == b"['a']\n"


def test_empty_values_of_a_batch_job(flux):
    jobspec = json.loads(flux.run("flux batch --dry-run -n1 --job-name= --cwd= --dump= --wrap true").stdout)
    system = jobspec["attributes"]["system"]
    assert (system["job"]["name"], system["cwd"]) == ("", "")
    assert "content.dump" not in " ".join(jobspec["tasks"][0]["command"])


@pytest.mark.parametrize("flag", ["uniq", "full"])
def test_a_watch_of_additions_with_another_flag(flux, flag):
    flux.kvs.put(flag, "first")
    values = flux.kvs.watch(flag, append=True, timeout=60, **{flag: True})
    assert next(values) == b"first"
    for text in (b"second", b"second"):
        flux.kvs.append(flag, text)
        assert next(values) == text
    flux.kvs.put(flag, "other")
    with pytest.raises(pytest_flux.FluxError, match="overwritten") as raised:
        next(values)
    assert raised.value.errno == errno.EINVAL
