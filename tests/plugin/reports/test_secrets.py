"""No report shows the value of a variable that the test has not named."""

import copy
import json
import pickle

import pytest

from pytest_flux.protocol.hidden_values import Environment

SECRET = "hunter2-0f9c1d"

FAILURES = """
    import os, subprocess
    import pytest

    @pytest.fixture
    def job(flux_instance):
        flux_instance.program("solver")
        job = flux_instance.submit(["solver"], env={"MODE": "sluggish"})
        job.wait()
        return job

    @pytest.mark.parametrize("check", range(11))
    def test_assertion(job, flux_instance, check):
        env, jobspec, ours = job.env, job.jobspec, flux_instance.env
        assert check != 0 or "ABSENT" in env
        assert check != 1 or jobspec["attributes"]["system"]["environment"].get("ABSENT")
        if check == 2: assert env == {"MODE": "swift"}
        if check == 3: assert {**env, "MODE": "swift"} == env
        if check == 4: assert {"MODE": "swift"}.items() <= env.items()
        if check == 5: assert env.items() == {("MODE", "swift")}
        if check == 6: assert "absent" in env.values()
        if check == 7: assert jobspec == {"attributes": {}}
        if check == 8: assert [ours.copy(), ours | {"A": "1"}, {"A": "1"} | ours] == []
        if check == 9: assert env != dict(env)
        if check == 10: assert env == ours

    def test_call(flux_instance):
        solver = flux_instance.program("solver")
        flux_instance.submit(["solver"]).check()
        assert vars(solver.calls[0]) is None

    def test_function_of_stand_in(flux_instance):
        def solve(call):
            assert "ABSENT" in call.env

        flux_instance.program("solver", solve)
        flux_instance.submit(["solver"]).check()

    def test_subprocess(flux_instance):
        subprocess.run(["no-such-program"], env=flux_instance.env)

    def test_run(flux_instance):
        flux_instance.run(["true"], env={**os.environ, "COUNT": 4}, timeout=60)

    def test_wrong_type(flux_instance):
        flux_instance.submit(["true"], env=list(os.environ.items()))

    def test_wrong_attribute(flux_instance):
        flux_instance.submit(["true"], attributes={"system.x": object()})

    def test_rejected(flux_instance):
        flux_instance.submit(["true"], nodes=100).check()

    def test_summary(flux_instance):
        flux_instance.run("flux run --env=-* --env=API_TOKEN /bin/true", check=True)
        assert flux_instance.jobs.summary() == ""

    def test_dump(job, flux_instance, tmp_path):
        import pytest_flux

        flux_instance.dump(tmp_path / "dump.tar")
        with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
            assert vars(dump.jobs()[0]) is None

    def test_start():
        import pytest_flux

        pytest_flux.start(broker_opts="--no-such-option")
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", [("--tb=long",), ("--showlocals", "--full-trace")], ids=["long", "locals"])
def test_reports(run, pytester, monkeypatch, engine, options):
    monkeypatch.setenv("API_TOKEN", SECRET)
    files = ["--junitxml=junit.xml", "--flux-report=report.html"]
    result = run(FAILURES, f"--flux-broker={engine}", "--flux-scope=module", "-vv", *files, *options)
    assert result.parseoutcomes()["failed"] == 21
    result.stdout.no_fnmatch_line("E *AttributeError*")
    assert [line[:200] for line in result.outlines if SECRET in line] == []
    for name in ("junit.xml", "report.html"):
        assert SECRET not in (pytester.path / name).read_text()
    result.stdout.fnmatch_lines(["E * MODE: 'sluggish' != 'swift'", "E * only on the left: *API_TOKEN*"])


def test_environment_is_an_ordinary_dict():
    plain = {"A": SECRET, "B": "2"}
    environment = Environment(plain)
    for same in (copy.deepcopy(environment), pickle.loads(pickle.dumps(environment)), environment.copy()):
        assert same == plain
        assert repr(same) == str(same) == "{'A': ..., 'B': ...}"
    assert json.dumps(environment) == json.dumps(plain)
    assert repr(dict(environment)) == repr(plain)
    assert environment | {"B": "3"} == plain | {"B": "3"}
    assert {"B": "3"} | environment == plain
    assert environment.items() - {"B": "2"}.items() == {("A", SECRET)}
    assert list(reversed(environment.items())) == list(reversed(plain.items()))
    assert list(reversed(environment.values())) == ["2", SECRET]
