"""The names that programs import from the plugin's earlier modules. ``_moved.py`` leads them here."""

# ruff: noqa: F401, F403
from pytest_flux.plugin.hooks import *
from pytest_flux.plugin.session.essentials import state_of
from pytest_flux.plugin.settings.earlier_names import *
