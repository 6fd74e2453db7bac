"""``flux_preset``: one line gives the recommended settings, and anything explicit overrides it."""

import pytest

from pytest_flux.plugin.settings import given_settings, options
from pytest_flux.plugin.verdict.filters import kinds_of


@pytest.fixture
def configure(pytester):
    def parse(*arguments, ini=""):
        pytester.makeini(f"[pytest]\nflux_preset = recommended\n{ini}")
        return pytester.parseconfig(*arguments)

    return parse


def from_preset(config):
    lines = given_settings.show(config).splitlines()
    return sorted(line.removesuffix("(preset)").strip() for line in lines if line.endswith("(preset)"))


def test_its_contents_never_change(configure):
    assert from_preset(configure()) == [
        "flux_embed_sites = True",
        "flux_findings = error:endless-here-document",
        "flux_findings = error:missed-fault",
        "flux_findings = error:needs-owner",
        "flux_findings = error:not-portable",
        "flux_findings = error:ran-in-tmp",
        "flux_findings = error:stand-in-bypassed",
        "flux_pedantic = True",
        "flux_stall_timeout = 60.0",
    ]


def test_none_turns_it_off(configure):
    assert from_preset(configure("--flux-preset=none")) == []


@pytest.mark.parametrize("read", [options.value_of, options.early_value])
def test_the_ini_file_overrides_it_even_on_the_command_line(configure, read):
    names = ("pedantic", "embed_sites", "stall_timeout")
    config = configure()
    assert [read(config, name) for name in names] == [True, True, 60]
    config = configure("--flux-preset=recommended", ini="".join(f"flux_{name} = 0\n" for name in names))
    assert [read(config, name) for name in names] == [False, False, 0]


def test_filters_apply_after_its_own(configure):
    kinds = kinds_of(configure("--flux-findings=ignore:needs-owner", ini="flux_findings = default:ran-in-tmp"))
    assert [kinds[code] for code in ("needs-owner", "ran-in-tmp", "missed-fault")] == ["ignore", "mistake", "error"]


def test_unknown_preset(run):
    result = run("", "--flux-preset=strict")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines(["*flux_preset: 'strict': valid values: recommended, none"])


@pytest.mark.slow
def test_a_wrong_test_fails(run):
    source = """
        import pytest

        def test_wrong(flux_instance):
            flux_instance.run("flux run --cwd=/no/such/directory true", check=True)

        @pytest.mark.flux(pedantic=False, findings="ignore:ran-in-tmp")
        def test_on_purpose(flux_instance):
            assert not flux_instance.settings.pedantic
            test_wrong(flux_instance)
    """
    result = run(source, "--flux-preset=recommended")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["FAILED *test_wrong*"])
