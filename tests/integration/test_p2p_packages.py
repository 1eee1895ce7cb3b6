"""The packages of libp2p, installed into an environment that `./dms` does not maintain."""

import os
import subprocess
import sysconfig
import venv
from functools import partial
from pathlib import Path

import pytest

from dmsweb.launch import environment, installer, p2p_packages
from tests.support.require import ROOT

pytestmark = pytest.mark.timeout(600)
SIGN = """
import coincurve, sys
assert coincurve.__file__.startswith(sys.prefix)
key = coincurve.PrivateKey()
signature = key.sign(b"text")
assert key.public_key.verify(signature, b"text") and not key.public_key.verify(signature, b"other")
"""


@pytest.fixture
def python(tmp_path: Path) -> Path:
    """The Python of an environment without pip, as `uv tool` makes it."""
    venv.create(tmp_path, symlinks=True)
    packages = next(tmp_path.glob("lib/python*/site-packages"))
    (packages / "dmsweb.pth").write_text(environment.format_pth_line(ROOT))
    return tmp_path / "bin" / "python"


@pytest.mark.parametrize("program", ["uv", "pip"])
def test_coincurve_signs_and_verifies(python, tmp_path, monkeypatch, program):
    if program == "uv":
        monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)
        monkeypatch.setattr(environment, "_install_with_pip", lambda *_: pytest.fail("uv has failed"))
    else:
        monkeypatch.setattr(installer, "install_with_uv", lambda *_: False)
    for _ in range(2):
        p2p_packages._install_coincurve(tmp_path, partial(environment.install_locked_packages, python, ROOT))
        # cffi comes from the packages of the tests.
        code = f"import sys; sys.path.append({sysconfig.get_path('platlib')!r})\n{SIGN}"
        subprocess.run([python, "-I", "-c", code], check=True)
