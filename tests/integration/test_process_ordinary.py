"""The sandbox for a worker that is an ordinary user without a delegated control group."""

import json
import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.require import ROOT, require
from workers.executors.base import Cause
from workers.executors.process.cgroups import DELEGATE, ONLY_ROOT
from workers.executors.usage import read_cgroup_mounts

USER = 65_534
PYTHON = os.path.realpath(sys.executable)
PROGRAM = """
import dataclasses, json, pathlib, sys, time
root, home, did, backend = sys.argv[1:]
sys.path.insert(0, root)
from deployments.worker_interfaces import ExecCommand
from workers.executors.base import ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.process import ProcessExecutor
from deployments.ensemble.workload.model import Workload
executor = ProcessExecutor(did, pathlib.Path(home), backend=backend)
found = executor.check_availability()
answer = {"available": found.available, "detail": found.detail, "hint": found.hint, "unlimited": found.unlimited}
if found.available:
    request = ExecutionRequest(
        execution_id="one", allocation_id="a", deployment_id="d", attempt=1, node_did=did, owner_did=did,
        type="task", workload=Workload(cmd=("sh", "-c", "id -u; x=x; for n in $(seq 27); do x=$x$x; done; sleep 20")),
        cpu_centicores=100,
        ram_bytes=32 << 20, disk_bytes=1 << 20, work_dir=pathlib.Path(home),
    )
    try:
        executor.prepare(dataclasses.replace(request, is_guest=True))
    except ExecutorError as error:
        answer["guest"] = error.cause
    executor.start(request)
    answer["log"] = b"".join(executor.read_logs("one", stream="stdout", follow=True)).decode()
    answer["cause"] = executor.inspect("one").cause
    executor.remove("one")
    executor.start(dataclasses.replace(request, execution_id="two", workload=Workload(cmd=("sleep", "1000"))))
    terminal = executor.open_terminal("two", ExecCommand(argv=("sh", "-c", "id -u; stty size"), tty=True, rows=11))
    said = b""
    while piece := terminal.read():
        said += piece[1]
    answer["inside"] = [said.decode(), terminal.wait()]
    terminal.close()
    executor.remove("two")
    hiding = "mkdir -m 300 d; for n in 1 2 3; do head -c 500000 /dev/zero > d/$n; done; chmod 300 .; sleep 20"
    executor.start(dataclasses.replace(request, execution_id="three", workload=Workload(cmd=("sh", "-c", hiding))))
    list(executor.read_logs("three", stream="stdout", follow=True))
    answer["hiding"] = executor.inspect("three").cause
    executor.remove("three")
print(json.dumps(answer))
"""


@pytest.fixture
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    require("root")
    require("cgroup")
    folder = Path("/tmp") / f"dms-ordinary-{uuid.uuid4().hex[:12]}"
    folder.mkdir(mode=0o700)
    os.chown(folder, USER, USER)
    # Whole packages below a folder that the user can reach, whatever the checkout's modes are.
    code = folder / "code"
    packages = [ROOT / name for name in ("capabilities", "node", "deployments", "workers")]
    # PYTHON runs outside the virtual environment, so the one library that the executor imports comes along.
    for package in (*packages, Path(yaml.__file__).parent):
        for source in package.rglob("*.py"):
            target = code / source.relative_to(package.parent)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, target)
    yield folder
    shutil.rmtree(folder)


def ask(home: Path, did: str, backend: str) -> dict[str, object]:
    """Run PROGRAM as the ordinary user."""
    command = [PYTHON, "-I", "-B", "-c", PROGRAM, str(home / "code"), str(home), did, backend]
    try:
        subprocess.run([PYTHON, "-c", ""], user=USER, group=USER, extra_groups=[], cwd="/", check=True)
    except PermissionError:
        pytest.skip(f"an ordinary user cannot run {PYTHON}")
    done = subprocess.run(
        command, user=USER, group=USER, extra_groups=[], cwd="/", capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


@pytest.mark.parametrize("backend", ["unshare", pytest.param("bwrap", marks=pytest.mark.soak)])
def test_unprivileged_worker_without_a_cgroup_runs_only_local_work(home: Path, backend: str) -> None:
    require("bwrap" if backend == "bwrap" else "userns")
    answer = ask(home, f"did:key:{uuid.uuid4().hex}", backend)
    assert answer["unlimited"] == ["CPU", "memory"]
    assert answer["guest"] == Cause.CONFINEMENT
    assert (answer["cause"], answer["hiding"]) == ("oom_killed", "disk_limit")
    assert answer["inside"] == ["65534\r\n11 80\r\n", 0]
    assert "control group" in str(answer["detail"]) or "cgroup" in str(answer["detail"])
    # systemd delegates nothing of version 1.
    assert answer["hint"] == (ONLY_ROOT if "memory" in read_cgroup_mounts().legacy else DELEGATE)
