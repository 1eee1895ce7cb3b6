"""`run train.py` on a real site: attached, after another job, and from Python."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dmsweb.client import Client
from tests.support.folders import write_files
from tests.support.python_jobs import tag_official_image, write_wheel
from tests.support.require import ROOT
from tests.support.site import Site

# No such release exists, so the test cannot replace an image that somebody has pulled.
VERSION = "3.99"
TRAIN = """
import os, pathlib, sys, alpha
pathlib.Path("out").mkdir(exist_ok=True)
pathlib.Path("out/result").write_text(" ".join([alpha.VERSION, os.environ.get("RATE", "-"), *sys.argv[1:]]))
"""


@pytest.fixture(scope="module", autouse=True)
def official_image() -> Iterator[None]:
    with tag_official_image(VERSION):
        yield


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    requirements = "--no-index\n--find-links wheels\nalpha\n"
    folder = write_files(
        tmp_path / "lab", {"train.py": TRAIN, "requirements.txt": requirements, ".python-version": VERSION}
    )
    write_wheel(folder / "wheels", "alpha", "1.0")
    monkeypatch.chdir(folder)
    return folder


@pytest.mark.ci
def test_script_runs_through_a_link_in_the_path_and_keeps_its_versions(site: Site, project: Path) -> None:
    (project.parent / "dms").symlink_to(ROOT / "dms")
    environment = {**os.environ, "DMS_HOME": str(site.home), "PATH": f"{project.parent}:{os.environ['PATH']}"}
    command = ["dms", "run", "-d", "--name", "first", "--results", "out", "train.py", "--help"]
    submitted = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert ": dms deployments wait" in submitted.stderr

    site.cli("deployments", "wait", "first", "--attach", "--results", "out")

    assert (project / "out/result").read_text() == "1.0 - --help"
    assert " with alpha 1.0" in site.cli("show", "first").stdout


def press_ctrl_c(command: list[str], site: Site) -> tuple[int, str]:
    """Return the exit code and the output of a command that is interrupted after its first line."""
    with subprocess.Popen(
        command,
        env={**os.environ, "DMS_HOME": str(site.home)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        first_line = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        output = first_line + process.stdout.read()
    return process.returncode, output


@pytest.mark.ci
def test_ctrl_c_reaches_the_script_as_locally_and_its_files_come_back(site: Site, project: Path) -> None:
    script = """import signal, sys, time
for name in "SIGTERM", "SIGINT":
    signal.signal(signal.Signals[name], lambda number, _: sys.exit(print("got", number)))
try:
    print("ready", flush=True)
    for _ in range(600):  # a signal just before a sleep does not end it
        time.sleep(0.05)
    print("not interrupted")
finally:
    open("checkpoint", "w").write("saved")
"""
    write_files(project, {"train.py": script})

    code, output = press_ctrl_c([str(ROOT / "dms"), "run", "--name", "interrupted", "train.py"], site)

    assert (code, (project / "checkpoint").read_text()) == (130, "saved")
    assert site.json("show", "interrupted")["outcome"] == "stopped"
    assert output == press_ctrl_c([sys.executable, "train.py"], site)[1] == "ready\ngot 2\n"


@pytest.mark.ci
def test_failures_say_what_to_do(site: Site, project: Path) -> None:
    write_files(project, {"plot.py": "import PIL"})
    missing_module = site.cli("run", "plot.py", check=False)
    assert missing_module.returncode == 1
    assert missing_module.stderr.count("running on ") == 1
    assert f"add the line pillow to {project}/requirements.txt" in missing_module.stderr

    missing_package = site.cli("run", "--name", "broken", "--with", "pillow", "plot.py", check=False)
    assert missing_package.returncode == 125
    assert missing_package.stderr.count("pillow was not found") == 1
    assert "come back" not in missing_package.stderr
    (task,) = site.json("show", "broken")["allocations"]
    assert (task["reason"], task["started_at"], task["exit_code"]) == ("install_failed", None, None)


def test_script_gets_only_the_extras_and_groups_that_it_names(site: Site, project: Path) -> None:
    pyproject = """
project = {name = "lab", version = "1", optional-dependencies = {plots = ["beta"], audio = ["delta"]}}
dependency-groups = {lint = ["gamma"], docs = ["delta"]}
tool.uv = {no-index = true, find-links = ["wheels"]}
"""
    packages = ("beta", "gamma", "delta")
    script = f"from importlib.util import find_spec; print(*filter(find_spec, {packages}))"
    (project / "requirements.txt").unlink()
    write_files(project, {"pyproject.toml": pyproject, "installed.py": script})
    for name in packages:
        write_wheel(project / "wheels", name, "1.0")

    assert site.cli("run", "--extra", "plots", "--group", "lint", "installed.py").stdout == "beta gamma\n"


def test_script_finds_the_files_of_the_scripts_that_it_has_waited_for(site: Site, project: Path) -> None:
    prepare = """import os
os.remove("stale")
for name in "vocabulary", "torch.py", "token.env", "private.tmp", "show.py":
    open(name, "w").write("86")
"""
    show = "import os; print(*sorted(name for name in os.listdir() if name[0] not in '.rw'))"
    scripts = {"prepare.py": prepare, "split.py": "open('parts', 'w')", "show.py": show}
    write_files(project, scripts | {"stale": "", ".dmsignore": "*.tmp"})

    site.cli("run", "--detach", "--name", "one", "prepare.py")
    site.cli("run", "--detach", "--name", "two", "--after", "one", "split.py")
    shown = site.cli("run", "--after", "two", "show.py").stdout

    assert shown == "parts prepare.py show.py split.py train.py vocabulary\n"


@pytest.mark.ci
def test_attaching_shows_only_the_output_since_the_last_run(site: Site, project: Path) -> None:
    write_files(project, {"fix.py": "print('old'); assert False"})
    site.cli("run", "--name", "fix", "fix.py", check=False)
    write_files(project, {"fix.py": "print('new')"})
    site.cli("run", "--detach", "--name", "fix", "fix.py")
    assert site.cli("deployments", "wait", "fix", "--attach").stdout == "new\n"


@pytest.mark.ci
def test_one_of_two_equal_commands_starts(site: Site, project: Path) -> None:
    write_files(project, {"wait.py": "import time; time.sleep(600)"})
    with Client(site.url, site.token, home=site.home) as client, ThreadPoolExecutor() as threads:
        calls = [threads.submit(client.run, "wait.py", stop_timeout=0) for _ in range(2)]
        (refusal,) = filter(None, (call.exception() for call in calls))
        (job,) = (call.result() for call in calls if not call.exception())
        job.stop()
    assert refusal.code == "job_running"


def test_files_outside_the_project_are_kept_and_named(site: Site, project: Path) -> None:
    kept = ["../runs/a/model", "../runs/log", "/data/out/table", f"{project}/by-settings"]
    dropped = ["../runs/.env", "../runs/server.key", "/root/.config/token", "/tmp/scratch", "/usr/share/x"]
    script = f"""
import os, pathlib
for path in map(pathlib.Path, {kept + dropped}):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("PRIVATE KEY-----")
os.symlink("/root/.config", "/settings")
os.makedirs("/empty/folder")
"""
    write_files(project, {"stray.py": script})

    done = site.cli("run", "--rm", "--name", "stray", "stray.py")

    assert "the site keeps that: /data/out/table, /runs\n" in done.stderr and "stays" in done.stderr
    site.cli("deployments", "cp", "stray:/", str(copy := project.parent / "copy"))
    files = {path.relative_to(copy).as_posix() for path in copy.rglob("*") if path.is_file()}
    outside = {path for path in files if not path.startswith("work/")}
    assert outside == {"runs/a/model", "runs/log", "data/out/table"} and (project / "by-settings").exists()


def test_fetched_code_repeats_a_job_with_its_versions(site: Site, project: Path) -> None:
    write_files(project, {"train.py": f"{TRAIN}raise SystemExit(3)", ".gitignore": "data", "data/set": "1"})
    command = ("run", "--name", "twice", "--env", "RATE=5", "train.py", "data/set")
    assert site.cli(*command, check=False).returncode == 3
    write_files(project, {"train.py": "print('fixed')"})
    assert "changed: train.py\n" in site.cli(*command).stderr
    assert "+print('fixed')" in site.cli("compare", "--diff", "twice@1", "twice").stdout
    (project.parent / "last").mkdir()
    site.cli("deployments", "cp", "twice:/work/.", "../last")
    assert (project.parent / "last/train.py").read_text() == "print('fixed')"

    repeat = site.cli("deployments", "cp", "--code", "twice@1", "../then").stdout
    write_wheel(project.parent / "then/wheels", "alpha", "2.0")
    environment = {**os.environ, "DMS_HOME": str(site.home)}
    assert subprocess.run(["sh", "-c", repeat], env=environment, check=False).returncode == 3
    assert (project.parent / "then/out/result").read_text() == "1.0 5 data/set"
    assert "no empty folder" in site.cli("deployments", "cp", "--code", "twice", ".", check=False).stderr
