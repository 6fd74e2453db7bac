"""``cores`` and ``gpus`` in a site's files are ids. A count is refused, or gets a note."""

import pytest

import pytest_flux
from pytest_flux.launcher.cluster import with_cluster
from pytest_flux.launcher.command import announcement
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from tests.findings.support import avoids, produces, recorded


@pytest.fixture
def site(tmp_path):
    def write(*entries):
        path = tmp_path / "site.toml"
        path.write_text("".join(f'[[resource.config]]\nhosts = "n[1-2]"\n{entry}\n' for entry in entries))
        return str(path)

    return write


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("cores = 96", 'for 96 cores, write cores = "0-95"'),
        ("gpus = 1", 'for 1 GPU, write gpus = "0"'),
        ("gpus = 0", "for no GPUs, leave out the key"),
        ("cores = [0, 1]", 'for 4 cores, write cores = "0-3"'),
    ],
)
def test_a_number_is_refused_with_its_key(site, line, remedy):
    with pytest.raises(LaunchError, match=rf"site\.toml:6: resource\.config\[1\]\.{line.split()[0]}: .*{remedy}$"):
        with_cluster(LaunchSpec(), [site('cores = "200"', line)])


@pytest.mark.parametrize(
    ("entries", "remedies"),
    [
        (['cores = "96"\ngpus = "4"'], ['cores = "0-95"', 'gpus = "0-3"']),
        (['cores = "0"\ngpus = "1"'], []),
        (['cores = "0-3"', 'cores = "4"'], []),
        (['cores = "2,4"'], []),
    ],
)
def test_only_a_single_id_gets_a_note(site, entries, remedies):
    lines = announcement(with_cluster(LaunchSpec(), [site(*entries)]), [], 0).splitlines()
    assert [line.partition(", write ")[2] for line in lines] == remedies


@produces("site-count")
@avoids("site-count")
@pytest.mark.slow
@pytest.mark.parametrize(("cores", "codes"), [("96", ["site-count"]), ("0", [])])
def test_the_id_keeps_its_meaning(site, cores, codes):
    with recorded() as found, pytest_flux.start(broker="embedded", cluster=site(f'cores = "{cores}"')) as flux:
        assert flux.run("flux resource list -no {ncores}", check=True).stdout.split() == ["2"]
    assert {each.code for each in found} == set(codes)
