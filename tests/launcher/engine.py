"""A Docker Engine for the tests: the running one, or one that is started for them."""

import contextlib
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from dmsweb.launch.doctor.containers import check_engine
from dmsweb.launch.environment import print_setup_progress
from dmsweb.launch.processes.logs import read_last_log_line

START_TIMEOUT_S = 40.0
STOP_TIMEOUT_S = 20.0
# After a `kill -9` the first start may fail waiting for containerd; the second works.
ATTEMPTS = 2


@contextlib.contextmanager
def docker_engine() -> Iterator[None]:
    """Start an engine for the duration of the block if none is running."""
    program = shutil.which("dockerd", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/local/sbin")
    with contextlib.ExitStack() as stack:
        if os.getuid() == 0 and program and not os.environ.get("DOCKER_HOST") and not check_engine().ok:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dms-dockerd-")))
            for _ in range(ATTEMPTS):
                if process := _start(program, folder):
                    stack.callback(_stop, process)
                    break
            else:
                print_setup_progress(f"dockerd does not start: {read_last_log_line(folder / 'dockerd.log')}")
        yield


def _stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()


def _start(program: str, folder: Path) -> subprocess.Popen[bytes] | None:
    print_setup_progress("starting a Docker Engine for the tests")
    with (folder / "dockerd.log").open("ab") as log:
        process = subprocess.Popen(
            [program, "--pidfile", str(folder / "dockerd.pid")],
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={**os.environ, "PATH": f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"},  # for iptables
        )
    until = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < until and process.poll() is None:
        if check_engine().ok:
            return process
        time.sleep(0.2)
    process.kill()
    process.wait()
    return None
