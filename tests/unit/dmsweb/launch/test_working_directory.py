"""A site starts from any folder, whatever Python files lie there."""

import os
import subprocess
import sys

import pytest

from tests.support.require import ROOT

pytestmark = pytest.mark.ci
LOAD_WORKER = "from dmsweb.celery import app; app.loader.import_default_modules()"


def test_files_in_the_working_directory_are_never_imported(tmp_path):
    # Libraries try the last two, which are not installed.
    for name in ("deployments", "docker", "paramiko", "simplejson"):
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit('imported {name}.py')")
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-P", "-c", LOAD_WORKER]
    completed = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert completed.returncode == 0, completed.stderr
