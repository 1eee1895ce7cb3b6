"""`./dms run` against a real site: log, exit code, reasons, time limit, Ctrl-C."""

import json
import os
import signal
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.folders import write_files
from tests.support.live.operations import IMAGE, list_containers
from tests.support.pseudo_terminal import TerminalProcess
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import Site


@pytest.fixture(scope="module")
def onboarded(site: Site) -> Site:
    require("docker")
    return site


@pytest.mark.ci
def test_run_passes_through_the_streams_and_exit_code_of_the_command(onboarded: Site) -> None:
    done = onboarded.cli("run", IMAGE, "--", "sh", "-c", "echo out; echo err >&2; exit 7", check=False)
    assert (done.returncode, done.stdout) == (7, "out\n")
    assert "err\n" in done.stderr


@pytest.mark.ci
def test_job_gets_its_secret_but_no_credential_ignored_file_or_earlier_result(
    onboarded: Site, tmp_path: Path
) -> None:
    script = "ls -A; echo $LAB_TOKEN; mkdir out; echo trained > out/model; cat data/a.csv"
    write_files(
        tmp_path,
        {"job.sh": script, ".env": "LAB_TOKEN=made-up-token", ".gitignore": "data", "data/a.csv": ""},
    )
    run = ["run", "--name", "travels", "--upload", str(tmp_path), "--results", f"out:{tmp_path / 'out'}"]
    first = onboarded.cli(*run, "--secret", "LAB_TOKEN", IMAGE, "sh", "job.sh", check=False)
    assert first.stdout.split() == [".gitignore", "job.sh", "made-up-token"]
    assert "stayed at home: .env (credential, 23 B), data/ (0 B)" in first.stderr
    assert "hint: data stayed at home; if the job needs that, add --include" in first.stderr
    assert "***" in onboarded.cli("logs", "travels").stdout
    onboarded.cli("cp", "travels:/work/out", str(tmp_path / "copy"))
    assert (tmp_path / "out/model").exists() and (tmp_path / "copy/model").exists()
    second = onboarded.cli(*run, "--no-resume", "--include", "data", IMAGE, "sh", "job.sh")
    assert second.stdout.split() == [".gitignore", "data", "job.sh"]


@pytest.mark.parametrize("where", [("docker", IMAGE), ("process",)])
def test_slow_reader_gets_every_byte_of_output(onboarded: Site, where: tuple[str, ...]) -> None:
    executor, *image = where
    script = "seq 1 300000; printf 'caf\\351\\0'"
    name = f"late-{executor}"
    command = [
        str(ROOT / "dms"),
        "run",
        "--executor",
        executor,
        "--name",
        name,
        *image,
        "--",
        "sh",
        "-c",
        script,
    ]
    process = subprocess.Popen(
        command, env=os.environ | {"DMS_HOME": str(onboarded.home)}, stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    begun = os.read(process.stdout.fileno(), 10)

    def removed() -> bool:
        found = onboarded.read("/deployments/", search=name)["items"]
        return bool(found) and found[0]["status"] == "Completed"

    wait_for(removed, timeout_s=120, what="its end, while nobody reads on")
    rest = process.stdout.read()
    assert process.wait(60) == 0
    assert begun + rest == b"".join(b"%d\n" % number for number in range(1, 300_001)) + b"caf\xe9\0"


def test_json_mode_prints_one_document_at_the_end_also_for_a_remote_site(onboarded: Site) -> None:
    shell = 'echo "$A ${B:-unset}"; ls -d /data'
    options = ("-e", "A=${A}", "-v", "data:/data", "-p", "8080", "--name", "mine")
    where = ("--url", onboarded.url, "--token", onboarded.token)
    done = onboarded.cli("run", "--json", *options, *where, IMAGE, "--", "sh", "-c", shell)
    answer = json.loads(done.stdout)
    assert (answer["status"], answer["exit_code"]) == ("Completed", 0)
    assert answer["log"] == "${A} unset\n/data\n"
    assert onboarded.json("show", answer["id"])["name"] == "mine"


def test_standard_input_reaches_the_command_to_its_last_byte(onboarded: Site) -> None:
    count = ("run", IMAGE, "--", "sh", "-c", "wc -c")
    big = "0123456789abcdef" * 200_000
    assert onboarded.cli(*count, stdin=big).stdout == "3200000\n"
    answer = json.loads(onboarded.cli("run", "--json", IMAGE, "--", "cat", stdin="data").stdout)
    assert answer["stdout"] == "data"
    # A command that reads nothing, or not everything, ends as always.
    assert onboarded.cli("run", IMAGE, "--", "echo", "done", stdin=big).stdout == "done\n"
    assert onboarded.cli("run", IMAGE, "--", "head", "-c", "4", stdin=big).stdout == "0123"
    # A pipe that nobody closes does not keep the command from its end.
    reading, writing = os.pipe()
    command = [str(ROOT / "dms"), "run", IMAGE, "--", "head", "-n", "1"]
    environment = os.environ | {"DMS_HOME": str(onboarded.home)}
    process = subprocess.Popen(command, env=environment, stdin=reading, stdout=subprocess.PIPE)
    os.write(writing, b"first\n")
    assert process.communicate(timeout=60)[0] == b"first\n"
    os.close(reading)
    os.close(writing)


def test_run_timeout_exits_with_3_and_stops_the_container(onboarded: Site) -> None:
    done = onboarded.cli("run", "--json", "--timeout", "2", IMAGE, "--", "sleep", "600", check=False)
    assert done.returncode == 3
    assert not list_containers(json.loads(done.stdout)["id"])


@pytest.mark.ci
def test_ctrl_c_stops_the_job(onboarded: Site) -> None:
    environment = os.environ | {"DMS_HOME": str(onboarded.home)}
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
    (item,) = onboarded.json("get", "deployments", "--search", "ctrl-c")["items"]
    assert item["status"] == "Completed"
    wait_for(lambda: not list_containers(item["id"]), timeout_s=60, what="its container is gone")


@pytest.mark.ci
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=["term", "hup"])
def test_repeated_signal_stops_and_removes_the_job(onboarded: Site, number: int) -> None:
    name, job = f"signal-{number}", "trap exit TERM; echo begun; sleep 600 & wait"
    ours, theirs = os.openpty()
    process = subprocess.Popen(
        [str(ROOT / "dms"), "run", "--rm", "--name", name, IMAGE, "--", "sh", "-c", job],
        env=os.environ | {"DMS_HOME": str(onboarded.home)},
        stdin=subprocess.DEVNULL,
        stdout=theirs,
        stderr=theirs,
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
    )
    os.close(theirs)
    with os.fdopen(ours, "rb", buffering=0) as terminal:
        assert any(b"begun" in line for line in terminal)
        (item,) = onboarded.json("get", "deployments", "--search", name)["items"]
        if number == signal.SIGHUP:
            terminal.close()
        process.send_signal(number)
        process.send_signal(number)
        assert process.wait(timeout=90) == 128 + number
    assert onboarded.json("get", "deployments", "--search", name)["items"] == []
    wait_for(lambda: not list_containers(item["id"]), timeout_s=60, what="its container is gone")


def test_run_refused_by_owner_preferences_lists_them(onboarded: Site) -> None:
    said = onboarded.json("preferences", "--set", "owner_share=20", "--set", 'min_price="0.10 EUR"')
    assert said["Preferences"]["min_price"] == {"amount": "0.10", "currency": "EUR"}
    try:
        done = onboarded.cli("run", "--json", "--cpu", "0.5", IMAGE, "--", "true", check=False)
        checks = {reason["check"] for reason in json.loads(done.stdout)["reasons"]}
        assert (done.returncode, checks) == (125, {"preferences.owner_share", "preferences.min_price"})
    finally:
        assert onboarded.json("preferences", "--clear")["Preferences"] == {}
    assert onboarded.cli("run", IMAGE, "--", "true").returncode == 0


def test_worker_runs_the_benchmark_and_registers_its_results(onboarded: Site) -> None:
    done = onboarded.json("benchmark", timeout_s=200)
    assert (done["Status"], done["Current"]) == ("done", True), done
    for name in ("cpu_single", "cpu_all", "memory", "disk_write", "disk_read", "disk_latency", "loopback"):
        assert done["Results"][name]["value"] > 0
        assert done["Results"][name]["method"]
    said = onboarded.json("capability", "--price", "0.50 EUR", "--location", "Europe/DE")
    assert said["Registered"]["Benchmark"]["memory"] == done["Results"]["memory"]
    assert said["Registered"]["Location"] == {"continent": "Europe", "country": "DE"}
    onboarded.cli("capability", "--price", "", "--location", "")


def test_price_above_the_users_limit_needs_confirmation(onboarded: Site, tmp_path: Path) -> None:
    file = tmp_path / "sleep.yaml"
    size = {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    execution = {"type": "process", "cmd": ["sleep", "600"]}
    one = {"type": "service", "executor": "process", "resources": size, "execution": execution}
    file.write_text(json.dumps({"allocations": {"one": one}, "nodes": {"here": {"allocations": ["one"]}}}))
    onboarded.cli("capability", "--price", "0.20 EUR per core")
    onboarded.cli("ask-above", "0.05 EUR")
    try:
        assert "price: 0.10 EUR an hour" in onboarded.cli("plan", "-f", str(file)).stdout
        done = onboarded.cli("deploy", "-f", str(file), "--json", check=False)
        assert (done.returncode, json.loads(done.stdout)["type"]) == (1, "urn:dms:problem:price_above_limit")
        done = onboarded.cli("run", "--cpu", "0.5", IMAGE, "--", "true", check=False)
        assert (done.returncode, "your limit is 0.05 EUR an hour" in done.stderr) == (125, True)
        key = onboarded.json("deploy", "-f", str(file), "--yes")["id"]
        onboarded.cli("stop", key)
        onboarded.cli("ask-above", "")
        onboarded.cli("stop", onboarded.json("deploy", "-f", str(file))["id"])
    finally:
        onboarded.cli("ask-above", "")
        onboarded.cli("capability", "--price", "")


def test_a_sandbox_leaves_results_too(onboarded: Site, tmp_path: Path) -> None:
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
    done = onboarded.cli("run", *options, "--", "sh", "-c", script, check=False)
    assert done.returncode == 4, done.stderr
    assert sorted(path.name for path in (tmp_path / "back").iterdir()) == ["a", "empty"]
    assert "back/link is a link that leads out of the results, to /etc" in done.stderr
    # A link cannot lead the site to a file of the machine.
    assert "there is no /work/out/link/passwd, or it is outside of /work" in done.stderr


@pytest.mark.usefixtures("onboarded")
def test_chosen_machine_is_printed_to_a_terminal_but_not_to_a_script(site: Site) -> None:
    machine = site.cli("machines").stdout.splitlines()[1].split()[0]
    words = ["run", "--rm", "--cpu", "0.1", "--on", machine, IMAGE, "echo", "hello"]
    assert site.cli(*words).stderr == ""
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    with closing(TerminalProcess([str(ROOT / "dms"), *words], environment)) as terminal:
        assert f"running on {machine}\r\n" in terminal.until("hello")
        assert terminal.ended() == 0


@pytest.mark.usefixtures("onboarded")
def test_a_template_works_in_an_uploaded_folder_on_the_named_machine(site: Site, tmp_path: Path) -> None:
    machine = site.cli("machines").stdout.splitlines()[1].split()[0]
    (tmp_path / "note").write_text("uploaded")
    line = (
        f"site template deploy workspace --name desk --image {IMAGE} --cores 0.1 --ram 0.1 --disk 0.1 --wait"
    )
    try:
        site.cli(*line.split(), "--node", machine, "--upload", str(tmp_path))
        assert site.cli("exec", "desk", "--", "cat", "note").stdout == "uploaded"
    finally:
        site.cli("delete", "desk", "--stop", "--volumes", check=False)


@pytest.mark.usefixtures("onboarded")
def test_image_that_exists_only_locally_gets_a_hint_to_push_it(site: Site, tmp_path: Path) -> None:
    # Client and site share one engine here, so a program stands for the laptop's.
    (docker := tmp_path / "docker").write_text('#!/bin/sh\n[ "$*" = "image inspect -- only-mine:1" ]\n')
    docker.chmod(0o755)
    laptop = Site(site.home, {**site.environment, "PATH": f"{tmp_path}:{os.environ['PATH']}"})
    [sentence] = laptop.cli("run", "--rm", "--pull", "never", "only-mine:1", check=False).stderr.splitlines()
    assert "only-mine:1 is on your computer" in sentence and "push it" in sentence
    other = laptop.cli("run", "--rm", "--pull", "never", "nobodys:1", check=False).stderr
    assert "main failed" in other and "your computer" not in other and "here." not in other
