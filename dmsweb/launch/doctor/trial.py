"""Proves the machine with a real container, which the executor starts with a guest's restrictions.

Unlike the other checks, this one loads the executor and takes seconds, so only the command `doctor` imports it. The
container has no network: the running site proves its firewall itself.
"""

from __future__ import annotations

import shutil
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from docker.errors import APIError

from deployments.spec.ensemble.model import AllocationType
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.options import NO_NETWORK
from dmsweb.home import Home
from dmsweb.launch.doctor.check import Check
from node.machine.rules.gpus import GpuDocument
from workers.executors.base import DOCTOR_NODE, LABEL, ExecutorError, State
from workers.executors.docker.engine import Engine
from workers.executors.docker.executor import DockerExecutor
from workers.executors.order import ExecutionRequest
from workers.images.base import REFERENCE
from workers.storage.volume.folders import mounts

NAME = "container"
VOLUME = "/data"
FOLDER_PREFIX = "dms-doctor-trial-"
IMAGE_LOCK = "base-image.lock"
TIMEOUT_S = 60.0
POLL_S = 0.05
# An older container or folder belongs to a `doctor` that was killed.
ABANDONED_AFTER_S = 3600.0


class TrialError(Exception):
    """The container did not start, or its script failed. The message is the reason."""


def check_container(home: Home) -> Check | None:
    """Check that a guest's container starts and can use a volume. None without an engine."""
    engine = Engine()
    if not engine.availability().available:
        return None
    try:
        run_trial_container(
            home, f"echo ok > {VOLUME}/file; cat {VOLUME}/file" if engine.is_local else "true"
        )
    except TrialError as error:
        hint = f"fix the other findings first; the engine must allow no-new-privileges and mounts below {home.root}"
        return Check(NAME, False, str(error), "containers of guests, or those with volumes, will fail", hint)
    volume = "wrote to a volume" if engine.is_local else "no volume, as the engine is remote"
    return Check(NAME, True, f"ran with a guest's restrictions and {volume}")


def run_trial_container(
    home: Home,
    script: str,
    gpus: Sequence[GpuDocument] = (),
    *,
    image: str = REFERENCE,
    ram_bytes: int = 64 << 20,
    timeout_s: float = TIMEOUT_S,
) -> str:
    """Run a script with `sh -e` in one of the node's own images, and return both output streams. Raise TrialError.

    With a local engine, the container has an empty volume at VOLUME. Only the image stays afterwards.
    """
    engine = Engine()
    try:
        _remove_abandoned_containers(engine)
        with _temporary_home(home) as folder:
            volumes = [{"src": "trial", "mount_destination": VOLUME}] if engine.is_local else []
            trial_id = uuid.uuid4().hex
            request = ExecutionRequest(
                execution_id=trial_id,
                allocation_id=trial_id,
                deployment_id=trial_id,
                attempt=1,
                node_did=DOCTOR_NODE,
                owner_did=DOCTOR_NODE,
                type=AllocationType.SERVICE,  # a task would start a recorder for its output
                workload=Workload(image=image, cmd=("sh", "-ec", script), network_mode=NO_NETWORK),
                cpu_centicores=100,
                ram_bytes=ram_bytes,
                disk_bytes=1 << 20,
                gpus=tuple(gpus),
                mounts=mounts(volumes, home=folder, owner_did=DOCTOR_NODE, allowances=()),
                work_dir=folder,
                of_other_site=True,
                for_other_site=True,
            )
            executor = DockerExecutor(DOCTOR_NODE, folder, engine=engine)
            try:
                return _run_to_end(executor, request, timeout_s)
            finally:
                executor.remove(trial_id)
    except (ExecutorError, OSError) as error:
        raise TrialError(str(error)) from error


def _run_to_end(executor: DockerExecutor, request: ExecutionRequest, timeout_s: float) -> str:
    execution = executor.start(request)
    deadline = time.monotonic() + timeout_s
    while execution.state in (State.STARTING, State.RUNNING):
        if time.monotonic() > deadline:
            raise TrialError(f"the container did not end within {timeout_s:g} s")
        time.sleep(POLL_S)
        execution = executor.inspect(request.execution_id)
    output = b"".join(executor.logs(request.execution_id, stream="both")).decode(errors="replace")
    if execution.exit_code != 0:
        reason = "; ".join(output.strip().splitlines()[-3:]) or execution.detail
        raise TrialError(f"the container ended with code {execution.exit_code}: {reason}")
    return output


@contextmanager
def _temporary_home(home: Home) -> Iterator[Path]:
    """Yield a home for the executor inside that of the site, or where the site's will be created."""
    work = home.path("work")
    parent = next(folder for folder in (work, *work.parents) if folder.is_dir())
    for leftover in parent.glob(f"{FOLDER_PREFIX}*"):
        with suppress(OSError):
            if leftover.stat().st_mtime < time.time() - ABANDONED_AFTER_S:
                shutil.rmtree(leftover)
    with tempfile.TemporaryDirectory(prefix=FOLDER_PREFIX, dir=parent) as name:
        # A running site may be building the same image.
        Path(name, "run").mkdir()
        with suppress(OSError):
            Path(name, "run", IMAGE_LOCK).hardlink_to(home.path("run", IMAGE_LOCK))
        yield Path(name)


def _remove_abandoned_containers(engine: Engine) -> None:
    with engine.errors("listing containers"):
        client = engine.client()
        for container in client.containers(all=True, filters={"label": f"{LABEL}.node={DOCTOR_NODE}"}):
            if container["Created"] < time.time() - ABANDONED_AFTER_S:
                with suppress(APIError):
                    client.remove_container(container["Id"], v=True, force=True)
