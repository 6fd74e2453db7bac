"""An installed Flux does not switch tests off, and a run says what it has not tested."""

import socket
import subprocess
import sys

import pytest

import pytest_flux
from tests.plugin.instances.installed_flux import installed  # noqa: F401 - an autouse fixture

SOURCE = """
    import pytest, pytest_flux

    custom = pytest_flux.flux_instance()

    def test_without_flux():
        pass

    def test_plain(flux_instance):
        assert flux_instance.lifecycle.engine() == "system"

    @pytest.mark.flux(clock="manual")
    def test_needs_clock(flux_instance):
        flux_instance.clock.advance("1h")

    @pytest.mark.flux(role="guest")
    def test_needs_guest(flux_instance):
        assert "FLUX_URI" not in flux_instance.env

    def test_needs_mock(flux_instance_factory):
        flux_instance_factory(conf={"exec": {"mock": "1s"}})

    @pytest.mark.skip
    def test_marked(custom):
        pass
    """


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--flux-scope=function", "--flux-scope=session", "--flux-prestart=1"])
def test_auto_chooses_for_each_instance(run, option):
    result = run(SOURCE, "--flux-broker=auto", option)
    result.assert_outcomes(passed=5, skipped=1)
    result.stdout.fnmatch_lines(
        ["flux: flux-core * (or the embedded broker, *", "flux: 3 tests ran on the embedded broker, 1 on flux-core"]
    )


def test_the_failure_report_names_the_broker(run):
    source = """
        import pytest

        @pytest.mark.flux(clock=[None, "manual"])
        def test(flux_instance, monkeypatch):
            monkeypatch.delenv("FLUX_EXEC_PATH")
            assert False
        """
    run(source, "--flux-broker=auto").stdout.fnmatch_lines(
        ["*flux: broker*", "system*", "*flux: broker*", "embedded*"]
    )


@pytest.mark.slow
def test_blocked_bindings_are_explained_to_a_guest(run):
    source = """
        import pytest

        @pytest.mark.flux(role=["owner", "guest"])
        def test(flux_instance):
            raise OSError(22, "Unable to connect to Flux: Invalid argument")
        """
    of_owner, _, of_guest = run(source).stdout.str().partition("_ test[role=guest] _")
    assert ["] A guest cannot use the bindings" in text for text in (of_owner, of_guest)] == [False, True]


def test_auto_chooses_outside_pytest():
    with pytest_flux.start(clock="manual") as flux:
        flux.clock.advance("1h")
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "-s1", "--clock=auto", "true"]
    subprocess.run(command, check=True, timeout=60)


@pytest.mark.slow
def test_skips_are_counted(run):
    result = run(SOURCE, "--flux-broker=system", "-q")
    result.assert_outcomes(passed=2, skipped=4)
    result.stdout.fnmatch_lines(["flux: 3 tests skipped *: to run 3, use --flux-broker=embedded*"])


@pytest.mark.slow
def test_a_guest_is_skipped_on_a_login_node(run, pytester):
    pytester.makeconftest(
        "import pytest_flux.launcher.system_sockets as module\nmodule.system_sockets = lambda _: ['local']"
    )
    with socket.socket(socket.AF_UNIX) as system_instance:
        system_instance.bind("local")
        result = run(SOURCE, "--flux-broker=auto", "-k", "needs")
    result.assert_outcomes(passed=2, skipped=1)
    result.stdout.fnmatch_lines(["flux: 1 test skipped *PYTEST_FLUX_BESIDE_SYSTEM_INSTANCE=1"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "code"),
    [
        (["--flux-broker=system", "-k", "needs or without"], 1),
        (["-k", "clock"], 1),
        (["-k", "marked"], 1),
        (["-k", "clock or plain"], 0),
        (["-k", "without"], 0),
        (["--setup-plan"], 0),
        pytest.param(["-n2", "-k", "needs"], 1, marks=pytest.mark.slow),
        pytest.param(["-n2"], 0, marks=pytest.mark.slow),
    ],
    ids=str,
)
def test_a_required_flux_must_be_reached(run, options, code):
    result = run(SOURCE, "--flux-broker=auto", "--flux-require=system", *options)
    assert (result.ret, result.stdout.str().count("--flux-require=system failed")) == (code, code)


@pytest.mark.slow
def test_start_reaches_the_required_flux(run):
    source = SOURCE + "\n    def test_start(): pytest_flux.start().stop()"
    assert run(source, "--flux-require=system", "-k", "clock or test_start").ret == 0


@pytest.mark.slow
def test_an_attached_instance_counts_as_what_it_is(run, engine, monkeypatch):
    monkeypatch.delenv("FLUX_EXEC_PATH")
    with pytest_flux.start(broker=engine) as flux:
        result = run("def test(flux_instance): pass", f"--flux-uri={flux.uri}", "--flux-require=system")
    assert result.ret == (engine == "embedded")


SITES = """
    import os, pytest, pytest_flux

    SITE = {"fake-resources": {"nnodes": 4}}
    OF_SITES = os.environ["OF_SITES"]

    @pytest.fixture(scope="module")
    def wide():
        with pytest_flux.start(cluster="site.toml") as flux:
            yield flux

    @pytest.mark.flux(conf=SITE)
    def test_sites(flux_instance, wide):
        assert flux_instance.lifecycle.engine() == wide.lifecycle.engine() == OF_SITES

    def test_others(flux_instance, flux_instance_factory):
        assert flux_instance.lifecycle.engine() == "system"
        assert flux_instance_factory(conf=SITE, broker="system").lifecycle.engine() == "system"
    """


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "engine"),
    [([], "embedded"), (["--flux-embed-sites"], "embedded"), (["-oflux_embed_sites=false"], "system")],
)
def test_sites_are_embedded_by_default(run, pytester, monkeypatch, options, engine):
    monkeypatch.setenv("OF_SITES", engine)
    pytester.makefile(".toml", site='[[resource.config]]\nhosts = "node[1-8]"\ncores = "0-3"')
    run(SITES, "--flux-broker=auto", *options).assert_outcomes(passed=2)


@pytest.mark.slow
def test_a_site_is_embedded_without_pytest_too():
    program = """if True:
        import pytest_flux
        for settings in ({}, {"conf": {"fake-resources": {"nnodes": 4}}}):
            with pytest_flux.start(**settings) as flux:
                print(flux.lifecycle.engine())
        """
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["system", "embedded"]


@pytest.mark.slow
@pytest.mark.parametrize("call", ["rejections", "program('./app')"])
def test_a_call_that_needs_the_embedded_broker_names_the_marker(run, pytester, call):
    source = f"""
        import pytest

        def test_plain(flux_instance):
            with open("runs", "a") as runs:
                print("run", file=runs)
            flux_instance.{call}

        @pytest.mark.flux(broker="embedded")
        def test_marked(flux_instance): flux_instance.{call}
        """
    result = run(source, "--flux-broker=auto")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*_ test_plain _*", 'E * add @pytest.mark.flux(broker="embedded")'])
    assert 'pass broker="embedded" to start()' in result.stdout.str()
    assert (pytester.path / "runs").read_text() == "run\n"


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"cluster": "site.toml"}, True),
        ({"conf": {"fake-resources": {"nnodes": 2}}}, True),
        ({"broker_opts": "--conf=fake-resources.nnodes=2"}, True),
        ({"broker_opts": "--conf,fake-resources.nnodes=2"}, True),
        ({"conf": {"resource": {"exclude": "0"}}, "hosts": "fake0"}, False),
    ],
)
def test_fake_nodes_are_recognized(settings, expected):
    assert pytest_flux.Settings(**settings).has_fake_nodes == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_installed", [True, False])
def test_a_planned_fault_chooses_the_broker(run, monkeypatch, request, is_installed):
    if not is_installed:
        monkeypatch.delenv("FLUX_EXEC_PATH")
        request.getfixturevalue("no_flux_on_path")
    source = """
        import pytest
        from pytest_flux.faults import drain, lose, slow

        @pytest.fixture(scope="module")
        def wide(flux_instance_factory):
            print("set up")
            return flux_instance_factory()

        @pytest.fixture(autouse=True)
        def show(wide):
            print("runs on", wide.lifecycle.engine())

        @pytest.mark.flux_faults(drain(rank=0))
        def test_portable(): pass

        @pytest.mark.flux_faults(slow())
        def test_slow(flux_instance_factory):
            print("starts", flux_instance_factory().lifecycle.engine())

        @pytest.mark.flux(conf={"fake-resources": {"nnodes": 4}}, findings="ignore:missed-fault")
        @pytest.mark.flux_faults(lose(rank=0, at="1h"))
        def test_lose(flux_instance):
            print("loses on", flux_instance.lifecycle.engine())
        """
    result = run(source, "--flux-broker=auto", "-sq")
    result.assert_outcomes(passed=3)
    default = "system" if is_installed else "embedded"
    lines = [f"runs on {default}", "runs on embedded", f"starts {default}", f"runs on {default}", "loses on embedded"]
    result.stdout.fnmatch_lines([f"*{line}" for line in lines])
    assert result.stdout.str().count("set up") == (3 if is_installed else 1)


@pytest.mark.slow
def test_a_planned_fault_replaces_no_instance_that_keeps_its_state(run):
    source = """
        import pytest, pytest_flux
        from pytest_flux.faults import slow

        steps = pytest_flux.flux_instance(scope="module", restore=False)

        def test_first(steps):
            steps.kvs.put("key", "value")

        @pytest.mark.flux_faults(slow())
        def test_second(steps):
            assert steps.kvs.get("key") == b"value"
        """
    run(source, "--flux-broker=auto").assert_outcomes(passed=2)


ENGINES = """
    import pytest, pytest_flux

    def test_fixture(flux_instance):
        print("\\nfixture", flux_instance.lifecycle.engine())

    @pytest.mark.flux(findings="error:request-failed")
    def test_marked(flux_instance, flux_instance_factory):
        with pytest_flux.start() as own:
            instances = flux_instance, flux_instance_factory(), own
            print("\\nmarked", *{each.lifecycle.engine() for each in instances})
    """


@pytest.mark.slow
@pytest.mark.parametrize(
    ("filters", "plain", "marked"),
    [
        ("default", "system", "embedded"),
        ("error:command-failed", "embedded", "embedded"),
        ("error:command-failed,ignore:not-examined", "system", "system"),
    ],
)
def test_filters_for_failed_calls_choose_the_broker_that_records_them(run, filters, plain, marked):
    result = run(ENGINES, "--flux-broker=auto", f"--flux-findings={filters}", "-s")
    result.assert_outcomes(passed=2)
    assert {f"fixture {plain}", f"marked {marked}"} <= set(result.outlines)


@pytest.mark.slow
@pytest.mark.parametrize("exemption", ["default:command-failed", "ignore:not-examined"])
def test_a_test_that_is_exempt_from_the_filter_keeps_the_installed_flux(run, exemption):
    source = f"""
        import pytest

        def test_filtered(flux_instance):
            assert flux_instance.lifecycle.engine() == "embedded"

        @pytest.mark.flux(findings="{exemption}")
        def test_exempt(flux_instance):
            assert flux_instance.lifecycle.engine() == "system"
        """
    run(source, "--flux-broker=auto", "--flux-findings=error:command-failed").assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keywords", "is_named"), [("", True), (", broker='embedded'", False), (", clock='manual'", False)]
)
def test_the_report_of_a_site_says_how_to_get_the_installed_flux(run, keywords, is_named):
    source = f"""
        import pytest

        @pytest.mark.flux(conf={{"fake-resources": {{"nnodes": 8}}}}{keywords})
        def test_it(flux_instance):
            assert False
        """
    result = run(source, "--flux-broker=auto")
    result.assert_outcomes(failed=1)
    assert ('use broker="system" or flux_embed_sites = false' in result.stdout.str()) == is_named
