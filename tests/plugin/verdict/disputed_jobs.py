"""A conftest under which ``--flux-verify`` disputes chosen jobs, without a real Flux."""

# A second embedded broker plays the real Flux, and objects to one job.
CONFTEST = """
from pytest_flux.plugin.features.verify import hooks
from pytest_flux.plugin.features.verify.verdict import Comparison, Verdict

hooks.find_real_flux = lambda environ: ("embedded", "flux-core 0")
Comparison.verdict = lambda _, job, *more: Verdict(disagreement="no" * ("disputed" in str(job.jobspec["tasks"])))
"""
