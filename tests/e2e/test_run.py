"""`./dms run` against a real site: log, exit code, reasons, time limit, Ctrl-C."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.support.folders import write_files
from tests.support.live.macos import run_as_on_macos
from tests.support.live.operations import IMAGE, list_containers, wait_for_status
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import Site

TRAIN = """
mkdir -p out; echo start >>out/starts
[ -e out/broken.pt ] && exit 4
[ -e out/good.pt ] && echo "continues with $(ls out | xargs) at start $(wc -l <out/starts)" && exit 0
echo whole >out/good.pt; echo half >out/broken.pt; echo crashed; exit 3
"""


@pytest.mark.ci
def test_run_passes_through_the_streams_and_exit_code_of_the_command(site: Site) -> None:
    done = site.cli("run", IMAGE, "--", "sh", "-c", "echo out; echo err >&2; exit 7", check=False)
    assert (done.returncode, done.stdout) == (7, "out\n")
    assert "err\n" in done.stderr


@pytest.mark.ci
def test_job_gets_its_secret_but_no_credential_ignored_file_or_earlier_result(
    site: Site, tmp_path: Path
) -> None:
    script = "ls -A; echo $LAB_TOKEN; mkdir out; echo trained > out/model; cat data/a.csv"
    write_files(
        tmp_path,
        {"job.sh": script, ".env": "LAB_TOKEN=made-up-token", ".gitignore": "data", "data/a.csv": ""},
    )
    run = ["run", "--name", "travels", "--upload", str(tmp_path), "--results", f"out:{tmp_path / 'out'}"]
    first = site.cli(*run, "--secret", "LAB_TOKEN", IMAGE, "sh", "job.sh", check=False)
    assert first.stdout.split() == [".gitignore", "job.sh", "made-up-token"]
    assert "stayed at home: .env (credential, 23 B), data/ (0 B)" in first.stderr
    assert "hint: data stayed at home; if the job needs that, add --include" in first.stderr
    assert "***" in site.cli("logs", "travels").stdout
    site.cli("cp", "travels:/work/out", str(tmp_path / "copy"))
    assert (tmp_path / "out/model").exists() and (tmp_path / "copy/model").exists()
    second = site.cli(*run, "--no-resume", "--include", "data", IMAGE, "sh", "job.sh")
    assert second.stdout.split() == [".gitignore", "data", "job.sh"]


def test_standard_input_reaches_the_command_to_its_last_byte(site: Site) -> None:
    count = ("run", IMAGE, "--", "sh", "-c", "wc -c")
    big = "0123456789abcdef" * 200_000
    assert site.cli(*count, stdin=big).stdout == "3200000\n"
    # A command that does not read everything ends as always.
    assert site.cli("run", IMAGE, "--", "head", "-c", "4", stdin=big).stdout == "0123"
    # A pipe that nobody closes does not keep the command from its end.
    reading, writing = os.pipe()
    command = [str(ROOT / "dms"), "run", IMAGE, "--", "head", "-n", "1"]
    environment = os.environ | {"DMS_HOME": str(site.home)}
    process = subprocess.Popen(command, env=environment, stdin=reading, stdout=subprocess.PIPE)
    os.write(writing, b"first\n")
    assert process.communicate(timeout=60)[0] == b"first\n"
    os.close(reading)
    os.close(writing)


def test_run_timeout_exits_with_3_and_stops_the_container(site: Site) -> None:
    done = site.cli("run", "--json", "--timeout", "2", IMAGE, "--", "sleep", "600", check=False)
    assert done.returncode == 3
    assert not list_containers(json.loads(done.stdout)["id"])


@pytest.mark.ci
def test_ctrl_c_stops_the_job(site: Site) -> None:
    environment = os.environ | {"DMS_HOME": str(site.home)}
    command = [str(ROOT / "dms"), "run", "--name", "ctrl-c", IMAGE, "--", "sh", "-c", "echo begun; sleep 600"]
    process = subprocess.Popen(
        command,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        # The test may itself run with Ctrl-C set aside; a person's shell does not.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "begun\n"
    process.send_signal(signal.SIGINT)
    _, said = process.communicate(timeout=90)
    assert process.returncode == 130, said
    (item,) = site.json("get", "deployments", "--search", "ctrl-c")["items"]
    assert item["status"] == "Completed"
    wait_for(lambda: not list_containers(item["id"]), timeout_s=60, what="its container is gone")


def test_worker_runs_the_benchmark_and_registers_its_results(site: Site) -> None:
    done = site.json("benchmark", timeout_s=200)
    assert (done["Status"], done["Current"]) == ("done", True), done
    for name in ("cpu_single", "cpu_all", "memory", "disk_write", "disk_read", "disk_latency", "loopback"):
        assert done["Results"][name]["value"] > 0
        assert done["Results"][name]["method"]
    said = site.json("capability", "--price", "0.50 EUR", "--location", "Europe/DE")
    assert said["Registered"]["Benchmark"]["memory"] == done["Results"]["memory"]
    assert said["Registered"]["Location"] == {"continent": "Europe", "country": "DE"}
    site.cli("capability", "--price", "", "--location", "")


def test_a_sandbox_leaves_results_too(site: Site, tmp_path: Path) -> None:
    require("bwrap")
    script = "mkdir -p out/empty; echo x > out/a; ln -s /etc out/link; exit 4"
    options = (
        "--executor",
        "process",
        "--results",
        f"out:{tmp_path}/back",
        "--results",
        "out/link/passwd:pw",
    )
    done = site.cli("run", *options, "--", "sh", "-c", script, check=False)
    assert done.returncode == 4, done.stderr
    assert sorted(path.name for path in (tmp_path / "back").iterdir()) == ["a", "empty"]
    assert "back/link is a link that leads out of the results, to /etc" in done.stderr
    # A link cannot lead the site to a file of the machine.
    assert "there is no /work/out/link/passwd, or it is outside of /work" in done.stderr


@pytest.mark.ci
def test_command_line_on_macos_uses_a_site_elsewhere(site: Site, tmp_path: Path) -> None:
    (tmp_path / "input.txt").write_text("from a laptop\n")
    command = ("sh", "-c", "mkdir out; rev input.txt > out/result.txt; cat input.txt")
    done = run_as_on_macos(
        tmp_path, "run", "--upload", ".", "--results", "out/", "dms.local/base:1", "--", *command, site=site
    )
    assert (done.returncode, done.stdout) == (0, "from a laptop\n"), done.stderr
    assert (tmp_path / "out" / "result.txt").read_text() == "potpal a morf\n"


def test_failed_job_continues_without_the_checkpoint_deleted_in_its_shell(site: Site, tmp_path: Path) -> None:
    write_files(tmp_path / "lab", {"train.sh": TRAIN})
    run = ("run", "--yes", "--name", "train", "--upload", str(tmp_path / "lab"), IMAGE, "sh", "train.sh")
    assert site.cli(*run, check=False).returncode == 3
    before = wait_for_status(site, "train", "Failed")

    assert site.cli("exec", "train", "sh", "-c", "cat out/broken.pt; rm out/broken.pt").stdout == "half\n"
    after = site.json("show", "train")
    assert (after["status"], after["reason"]) == ("Failed", before["Reason"])
    assert (after["allocations"][0]["attempt"], after["allocations"][0]["exit_code"]) == (1, 3)

    write_files(tmp_path / "lab", {"train.sh": TRAIN.replace("continues", "fixed code continues")})
    assert "fixed code continues with good.pt starts at start 2" in site.cli(*run).stdout
    site.cli("deployments", "cp", "--attempt", "1", "train:/work/out/broken.pt", str(tmp_path / "kept"))
    assert (tmp_path / "kept").read_text() == "half\n"
