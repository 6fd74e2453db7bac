"""pytest-xdist support: instances shared between workers, and workers that run as a Flux job."""
