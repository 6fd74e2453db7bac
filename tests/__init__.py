"""The test suite.

``conftest.py`` registers this package for assertion rewriting. With ``-p tests.NAME`` it has been imported by then,
and pytest would warn about that without the following marker, which applies to this file only.

PYTEST_DONT_REWRITE
"""
