"""Python has no ctypes if it was built without the headers of libffi."""

import sys
import venv
from pathlib import Path

import pytest

import pytest_flux


@pytest.mark.slow
def test_the_fixture_works(pytester):
    # The fork server ignores PYTHONPATH, so only an environment of its own can take the module away.
    venv.create(pytester.path / "venv", symlinks=True)
    packages = next(pytester.path.glob("venv/lib/python*/site-packages"))
    places = [str(Path(pytest_flux.__file__).parent.parent), *(each for each in sys.path if Path(each).is_absolute())]
    lines = ["import sys; sys.modules['_ctypes'] = None", *places]
    (packages / "no_ctypes.pth").write_text("\n".join(lines), encoding="utf-8")
    pytester.makepyfile("""
        import pytest

        def test(flux_instance):
            pytest.raises(ImportError, __import__, "ctypes")
            flux_instance.run("flux run true", check=True)
    """)
    python = pytester.path / "venv/bin/python"
    pytester.run(python, "-m", "pytest", "--flux-broker=embedded", "--ignore=venv").assert_outcomes(passed=1)
