"""The checks that go by the names of an instance's members know all of them."""

from pytest_flux import FluxInstance
from pytest_flux.plugin.instances.member_kinds import CONNECTING, WITH_JOBS
from tests.surface import attributes

# run() counts as `jobs` or `env`, depending on its command.
OTHERS = """
    brokers clock directory drain getattr is_running is_suspended keep kept_at kill kvs lifecycle log log_tail owner
    path program resources run rundir settings size start start_queue statedir stop stop_queue undrain uri wait_status
""".split()


def test_each_public_member_has_a_kind():
    advice = "add a new member to plugin/instances/member_kinds.py, or to OTHERS if it has nothing to do with jobs"
    assert sorted(attributes(FluxInstance)) == sorted([*WITH_JOBS, *CONNECTING, *OTHERS]), advice
