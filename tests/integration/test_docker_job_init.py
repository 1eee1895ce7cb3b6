"""The first process of a job passes a stop on to the whole job, and is invisible otherwise."""

import os
import signal
import subprocess
from contextlib import closing
from typing import Any

import pytest
from docker import DockerClient

from deployments.browse.rules import INTERRUPT
from deployments.formats.input_report import REPORT_VARIABLE, format_input_report
from deployments.worker_interfaces import ExecCommand
from tests.integration.docker_rig import Rig, wait_for
from workers.executors.base import Cause
from workers.images.base import WITH_PYTHON, ensure_base_image

TRAINING = "trap 'sleep 0.3; echo saved; exit 0' {signal}; echo ready; while :; do sleep 0.05; done"
ON_TERM = TRAINING.format(signal="TERM")
# Like torchrun, it ends all workers after a signal, or a moment after one has failed. It only gives them no time.
LAUNCHER = """#!/bin/env python3
import os, signal, sys, time
def kill_workers(*_):
    for pid in workers:
        os.kill(pid, signal.SIGKILL)
    sys.exit(1)
signal.signal(signal.SIGTERM, kill_workers)
workers = [os.posix_spawn("/bin/sh", ["sh", "-c", script], os.environ) for script in sys.argv[1:]]
while workers:
    os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
    time.sleep(0.5)
    pid, status = os.wait()
    workers = [worker for worker in workers if worker != pid]
    if status:
        kill_workers()
"""
IN_PYTHON = """import atexit, time
atexit.register(print, "atexit")
try:
    print("ready", flush=True)
    for _ in range(600):  # a signal just before a sleep does not end it
        time.sleep(0.05)
    print("not interrupted")
finally:
    time.sleep(0.3)
    print("finally")
"""
DESCRIBE = (
    "grep -E '^Sig(Blk|Ign)' /proc/self/status; ls /proc/self/fd; env | grep -v HOSTNAME | sort; id; pwd"
)


@pytest.fixture(scope="module", autouse=True)
def image_with_python(docker_client: DockerClient) -> None:
    """A job cannot make the node build this image."""
    ensure_base_image(docker_client.api, timeout_s=120, reference=WITH_PYTHON)


def start_training(rig: Rig, *command: str, **changes: Any) -> str:
    execution_id = rig.start(*command, **changes)
    wait_for(lambda: "ready" in rig.text(execution_id), "the training")
    return execution_id


def interrupt_job(rig: Rig, job: str) -> None:
    rig.docker.open_terminal(job, ExecCommand(files=INTERRUPT)).close()
    assert rig.docker.stop(job, 20).cause is Cause.STOPPED


def interrupt_locally(command: list[str]) -> str:
    """Return what a command prints if a terminal gets Ctrl-C after its first line."""
    with subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as process:
        first_line = process.stdout.readline()
        os.killpg(process.pid, signal.SIGINT)
        return first_line + process.stdout.read()


def inspect_container(rig: Rig, client: DockerClient) -> dict[str, Any]:
    (container,) = client.containers.list(all=True, filters={"label": f"dms.node={rig.node}"})
    return container.attrs


@pytest.mark.engines
@pytest.mark.ci
@pytest.mark.parametrize(
    "params", [{"user": "1234", "read_only": True, "cap_drop": ["ALL"], "init": True}], ids=["confined"]
)
def test_training_behind_a_shell_saves_before_the_job_ends(rig: Rig, params: dict[str, Any]) -> None:
    job = start_training(rig, "sh", "-c", 'sh -c "$0"; echo finished', ON_TERM, params=params)
    ended = rig.docker.stop(job, 20)
    assert rig.text(job).split() == ["ready", "saved"]
    assert (ended.cause, ended.exit_code) == (Cause.STOPPED, 143)


@pytest.mark.ci
def test_workers_get_no_signal_while_the_main_process_saves(rig: Rig) -> None:
    worker = "trap 'echo worker; exit' TERM; echo ready; while :; do sleep 0.05; done"
    main = """trap 'sleep 0.5; echo saved; exit 0' TERM; sh -c "$0" & wait"""
    job = start_training(rig, "sh", "-c", main, worker)
    ended = rig.docker.stop(job, 20)
    assert rig.text(job).split() == ["ready", "saved", "worker"]
    assert (ended.cause, ended.exit_code) == (Cause.STOPPED, 0)


@pytest.mark.parametrize(
    ("command", "second"), [(["sh", "-c", 'trap : TERM; torchrun "$0" "$1"; true'], "saves")]
)
def test_workers_of_a_launcher_save_before_it_can_kill_them(
    rig: Rig, command: list[str], second: str
) -> None:
    files = [
        {"path": f"/bin/{name}", "content": LAUNCHER, "mode": "755"} for name in ("torchrun", "accelerate")
    ]
    handlers = {"saves": "trap 'exit 0' TERM", "has no handler": ":", "fails": "trap 'exit 1' TERM"}
    first = "trap 'sleep 2; echo saved; exit 0' TERM; echo ready; sleep 600 & wait"
    other = f"{handlers[second]}; echo other; sleep 600 & wait"
    params = {"image": WITH_PYTHON, "files": files}
    job = start_training(rig, *command, first, other, params=params, stop_timeout_s=60)
    wait_for(lambda: "other" in rig.text(job), "the second worker")
    assert rig.docker.stop(job, 20).exit_code != 137
    assert "saved" in rig.text(job)


@pytest.mark.parametrize(
    "command", [pytest.param(["sh", "-c", 'python3 -c "$0"; echo next', IN_PYTHON], id="shell")]
)
def test_ctrl_c_has_the_same_effect_as_in_a_terminal(rig: Rig, command: list[str]) -> None:
    job = start_training(rig, *command, params={"image": WITH_PYTHON}, stop_timeout_s=60)
    interrupt_job(rig, job)
    assert rig.text(job, "stdout") == interrupt_locally(command) != "ready\n"


@pytest.mark.engines
@pytest.mark.parametrize("size", [5])
def test_job_reports_how_much_input_its_command_has_read(rig: Rig, size: int) -> None:
    script = f"""import os, select, sys
select.select([0], [], [])
print(len(sys.stdin.buffer.raw.read({size}) if {size} < 10 else sys.stdin.buffer.read()), *os.environ)
"""
    params = {"image": WITH_PYTHON, "stdin_once": True, "environment": [f"{REPORT_VARIABLE}=1"]}
    job = rig.start("python3", "-c", script, params=params)
    with closing(rig.docker.open_terminal(job, ExecCommand(attach=True))) as session:
        session.write(bytes(300_000))
        session.close_input()
        assert rig.ended(job).exit_code == 0
    count, *variables = rig.text(job, "stdout").split()
    assert (int(count), rig.text(job, "stderr")) == (size, format_input_report(size).decode())
    assert REPORT_VARIABLE not in variables


@pytest.mark.ci
@pytest.mark.parametrize("tty", [False])
def test_job_starts_with_the_same_signals_files_and_variables_as_a_service(rig: Rig, tty: bool) -> None:
    variables = ["discovery.type=a b", "PYTHONHOME=/nowhere", "LD_PRELOAD=/missing.so", "LD_LIBRARY_PATH=/x"]
    variables += ["OMP_NUM_THREADS=3", "PYTHON_CPU_COUNT=3"]  # only a job has defaults for these
    params = {"environment": variables, "user": "65534", "working_directory": "/tmp", "tty": tty}
    _, job = rig.run("sh", "-c", DESCRIBE, params=params)
    _, service = rig.run("sh", "-c", DESCRIBE, params=params, type="service")
    assert "LD_PRELOAD=/missing.so" in job
    assert sorted(job.splitlines()) == sorted(service.splitlines())


def test_program_owns_the_terminal_despite_the_init_process(rig: Rig) -> None:
    script = f'read -r line; echo "got $line"; {TRAINING.format(signal="INT")}'
    job = rig.start("sh", "-c", script, params={"tty": True, "stdin_open": True})
    console = rig.docker.open_terminal(job, ExecCommand(attach=True, tty=True))
    try:
        console.write(b"hello\n")
        wait_for(lambda: "ready" in rig.text(job), "the trap")
        console.write(b"\x03")
        assert rig.ended(job).cause is Cause.COMPLETED
    finally:
        console.close()
    assert "got hello" in rig.text(job)


@pytest.mark.ci
def test_external_stop_counts_as_killed_even_with_exit_code_0(rig: Rig, docker_client: DockerClient) -> None:
    job = start_training(rig, "sh", "-c", ON_TERM)
    docker_client.api.stop(inspect_container(rig, docker_client)["Id"])
    ended = rig.ended(job)
    assert (ended.cause, ended.exit_code) == (Cause.KILLED, 0)


def test_replacement_of_a_kept_container_has_its_files_and_the_init_process(rig: Rig) -> None:
    script = f"echo x >> /starts; grep -c x /starts; {ON_TERM}"
    for number in (1, 2):
        params = {"keep_container": True, "environment": [f"PORT={number}"]}
        job = start_training(rig, "sh", "-c", 'sh -c "$0"; true', script, attempt=number, params=params)
        rig.docker.stop(job, 20)
        assert rig.text(job).split() == [str(number), "ready", "saved"]
    assert len(list((rig.home / "work/init/markers").iterdir())) == 1
