"""The releases of flux-core that we support, test and install.

These are our decisions, and not changes of Flux. They have the same form, so code and tests can ask about them in the
same ways.
"""

from __future__ import annotations

from pytest_flux.protocol.changes import Change
from pytest_flux.protocol.release import FOLLOWED

SUPPORT = Change("0.63", "Support by pytest-flux")
FULLY_TESTED = Change("0.88", "The oldest release on which our longer tests are checked")
PYPI_DEFAULT = Change("0.88", "The ``flux-python`` that ``flux-start --install-bindings`` installs by default")
NEWEST = Change(FOLLOWED, "The wording and layout that embedded brokers and commands imitate")
