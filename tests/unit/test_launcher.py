"""What `./dms test` sets up, and how it calls pytest."""

from __future__ import annotations

import os
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
from _pytest.assertion import rewrite

from dmsweb.launch.doctor.check import Check
from tests.launcher import engine, packages, run, wording
from tests.launcher.parts import Suite
from tests.launcher.release import run_parts
from tests.launcher.run import command, databases
from tests.support import compiling


def test_pytest_runs_in_several_processes_unless_told_otherwise() -> None:
    assert "loadgroup" in command(["tests/unit"])
    assert command(["tests/unit"])[-1] == "tests/unit"
    assert command(["-n", "2"]).count("-n") == 1
    assert "loadgroup" in command(["-n", "2"])
    assert "loadgroup" not in command(["--pdb"])


@pytest.mark.parametrize(("processors", "sites", "expected"), [(2, 1, 3), (2, 3, 2), (1, 4, 1)])
def test_fewer_tests_run_at_once_if_each_has_several_sites(monkeypatch, processors, sites, expected) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: processors)
    assert run.processes_for(sites) == expected


@pytest.mark.xdist_group("together")
def test_groups_are_kept_together(request: pytest.FixtureRequest) -> None:
    """The scheduler reads a test's group from its id; a pytest that loses it spreads what is dear over all workers."""
    if "PYTEST_XDIST_WORKER" in os.environ:
        assert request.node.nodeid.endswith("@together")


@pytest.fixture
def checkout(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """A folder in which `run_tests` runs pytest. Its one test notes each run, and fails in that of DMS_BAD."""
    (tmp_path / "conftest.py").write_text("def pytest_addoption(parser):\n    parser.addoption('--part')\n")
    (tmp_path / "test_one.py").write_text(
        "import os\n"
        "def test_one(request):\n"
        "    print(part := request.config.getoption('part'), file=open('ran', 'a'), flush=True)\n"
        "    assert part != os.environ['DMS_BAD']\n"
    )
    monkeypatch.setattr(run, "ROOT", tmp_path)
    monkeypatch.setattr(run, "docker_engine", nullcontext)
    monkeypatch.setattr(run, "_compile_tests", lambda environment: None)
    monkeypatch.setattr(run, "command", lambda arguments: [sys.executable, "-m", "pytest", *arguments])
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return tmp_path


@pytest.mark.parametrize(("bad", "ran"), [("guards", ["guards"]), ("quick", ["guards", "quick"])])
def test_a_guard_that_fails_stops_the_run(checkout: Path, monkeypatch, bad: str, ran: list[str]) -> None:
    monkeypatch.setenv("DMS_BAD", bad)
    assert run.run_tests([]) == 1
    assert (checkout / "ran").read_text().split() == ran


def test_a_part_that_fails_stops_no_other_and_all_are_in_one_table(
    checkout: Path, monkeypatch, capsys
) -> None:
    monkeypatch.setenv("DMS_BAD", "engine")
    assert run_parts([Suite("engine", "", []), Suite("storage", "", [])], []) == 1
    rows = [line.split() for line in capsys.readouterr().out.splitlines()[1:]]
    assert [(*row[:4], row[-1]) for row in rows] == [
        ("engine", "0", "1", "0", "FAILED"),
        ("storage", "1", "0", "0", "ok"),
    ]


def test_the_linter_finds_a_sentence_without_a_subject() -> None:
    source = 'x = 1\n\n    # What it holds.\n# Whatever it holds stays.\nf(help="Of the node.")\n'
    assert [line for line, _ in wording.faults(source)] == [3, 5]


def test_all_databases_end_with_that_of_most_sites() -> None:
    assert databases("all") == ("postgresql", "sqlite")
    assert databases("sqlite") == ("sqlite",)


def test_only_what_is_missing_is_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda name, path=None: None if name == "go" else f"/usr/bin/{name}")
    assert "golang-go" in packages.missing()
    assert "chromium-headless-shell" not in packages.missing()


def test_an_engine_that_answers_is_left_alone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(engine, "engine", lambda: Check("docker", True, "answers"))
    monkeypatch.setattr(engine, "_start", lambda program, folder: pytest.fail("started another"))
    with engine.docker_engine(tmp_path):
        pass


def test_an_engine_that_does_not_start_at_first_is_started_again(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    tries: list[str] = []
    monkeypatch.setattr(engine, "engine", lambda: Check("docker", False, "nobody"))
    monkeypatch.setattr("os.getuid", lambda: 0)
    monkeypatch.setattr("shutil.which", lambda name, path=None: f"/usr/sbin/{name}")
    monkeypatch.setattr(engine, "_start", lambda program, folder: tries.append(program))
    with engine.docker_engine(tmp_path):
        pass
    assert tries == ["/usr/sbin/dockerd"] * 2


def test_what_is_compiled_before_the_run_is_what_pytest_looks_for(tmp_path: Path) -> None:
    path = tmp_path / "test_small.py"
    path.write_text("def test_small():\n    assert 1 == 1\n")
    compiling.compile_all([path])
    kept = tmp_path / "__pycache__" / f"test_small{rewrite.PYC_TAIL}"
    assert rewrite._read_pyc(path, kept) is not None
