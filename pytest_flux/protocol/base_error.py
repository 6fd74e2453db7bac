"""The base class of our exceptions.

It is apart from ``errors.py``, whose import tells the plugin that a test uses the library.
"""


class PytestFluxError(Exception):
    """The base class of the exceptions that pytest-flux defines. Most also derive from a standard exception."""

    __module__ = "pytest_flux"
