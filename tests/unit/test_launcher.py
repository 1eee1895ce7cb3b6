"""What `./dms test` sets up, and how it calls pytest."""

import os
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest
from _pytest.assertion import rewrite

from capabilities.rules.product import ROOT
from devtools import wording
from dmsweb.launch.check_result import CheckResult
from tests.launcher import engine, packages
from tests.support import compiling


@pytest.mark.ci
def test_plain_pytest_works_in_an_environment_that_does_not_know_the_checkout(tmp_path: Path) -> None:
    venv.create(tmp_path, symlinks=True)
    (site_packages,) = tmp_path.glob("lib/*/site-packages")
    (site_packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHONPATH", "PYTEST_"))
    }
    test = f"{__file__}::test_child_processes_find_the_checkout"
    command = [tmp_path / "bin/python", "-P", "-m", "pytest", test]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert "1 passed" in done.stdout, done.stdout + done.stderr


def test_child_processes_find_the_checkout() -> None:
    assert subprocess.call([sys.executable, "-P", "-c", "import dmsweb"]) == 0


def test_the_linter_finds_a_sentence_without_a_subject() -> None:
    source = 'x = 1\n\n    # What it holds.\n# Whatever it holds stays.\nf(help="Of the node.")\n'
    assert [line for line, _ in wording.faults(source)] == [3, 5]


def test_only_missing_packages_of_the_chosen_groups_are_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda name, path=None: name not in ("go", "nginx"))
    missing = packages.find_missing_debian_packages([packages.BASE, packages.GROUPS["go"]])
    assert {"golang-go", "nginx", "chromium-headless-shell"}.intersection(missing) == {"golang-go"}


def test_running_docker_engine_is_not_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "check_engine", lambda: CheckResult("docker", True, "answers"))
    monkeypatch.setattr(engine, "_start", lambda program, folder: pytest.fail("started another"))
    with engine.docker_engine():
        pass


def test_an_engine_that_does_not_start_at_first_is_started_again(monkeypatch: pytest.MonkeyPatch) -> None:
    tries: list[str] = []
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    monkeypatch.setattr(engine, "check_engine", lambda: CheckResult("docker", False, "nobody"))
    monkeypatch.setattr("os.getuid", lambda: 0)
    monkeypatch.setattr("shutil.which", lambda name, path=None: f"/usr/sbin/{name}")
    monkeypatch.setattr(engine, "_start", lambda program, folder: tries.append(program))
    with engine.docker_engine():
        pass
    assert tries == ["/usr/sbin/dockerd"] * 2


def test_precompiled_test_modules_are_used_by_pytest(tmp_path: Path) -> None:
    path = tmp_path / "test_small.py"
    path.write_text("def test_small():\n    assert 1 == 1\n")
    compiling.compile_all([path])
    kept = tmp_path / "__pycache__" / f"test_small{rewrite.PYC_TAIL}"
    assert rewrite._read_pyc(path, kept) is not None
