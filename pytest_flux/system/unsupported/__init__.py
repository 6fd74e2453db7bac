"""The package on a platform that cannot run Flux, such as Windows, where most of our modules cannot be imported.

There, this folder comes first on the package's ``__path__``, so its ``bindings``, ``faults`` and ``launcher`` replace
the real ones. The other public names come from ``placeholders``. None of this needs the plugin, because a worker of
multiprocessing imports test modules without it. ``plugin/unsupported.py`` replaces the fixtures and hooks.
"""

import sys

REASON = f"Flux needs Linux, and this platform is {sys.platform}"
