"""``python -m pytest_flux`` runs ``flux-start``."""

import runpy

if __name__ == "__main__":
    # As the main module, the launcher keeps the modules of the user's project out of its imports.
    runpy.run_module("pytest_flux.launcher.flux_start", run_name="__main__")
