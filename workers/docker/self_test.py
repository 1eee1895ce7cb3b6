"""Proves the machine with a real container, which the executor starts with a guest's restrictions.

The container has no network: the running site proves its firewall itself.
"""

import shutil
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from docker.errors import APIError

from deployments.ensemble.model import AllocationType
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import NO_NETWORK
from node.machines.rules.gpus import Gpu, GpuDocument
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.executors.base import DOCTOR_NODE, LABEL, ExecutionState, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images.base import REFERENCE
from workers.volumes.folders import prepare_volume_mounts

VOLUME = "/data"
FOLDER_PREFIX = "dms-doctor-trial-"
IMAGE_LOCK = "base-image.lock"
TIMEOUT_S = 60.0
POLL_S = 0.05
# An older container or folder belongs to a process that was killed.
ABANDONED_AFTER_S = 3600.0
OPEN_GPU_DEVICES = """
for device in /dev/nvidia[0-9]* /dev/dxg /dev/dri/renderD* /dev/nvmap; do
    if [ -e $device ]; then : <>$device; exit; fi
done
echo it got no device file of the GPU; exit 1
"""


class TrialError(Exception):
    """The container did not start, or its script failed. The message is the reason."""


def find_gpu_problem(home: Path, gpu: Gpu) -> str:
    """Return why a container cannot use a card; empty if it can. Raise TrialError if no container runs at all."""
    try:
        run_trial_container(home, OPEN_GPU_DEVICES, [gpu.document()])
    except TrialError as error:
        run_trial_container(home, "true")
        return str(error)
    return ""


def run_trial_container(
    home: Path,
    script: str,
    gpus: Sequence[GpuDocument] = (),
    *,
    timeout_s: float = TIMEOUT_S,
) -> str:
    """Run a script with `sh -e` in the node's base image, and return both output streams. Raise TrialError.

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
                workload=Workload(image=REFERENCE, cmd=("sh", "-ec", script), network_mode=NO_NETWORK),
                cpu_centicores=100,
                ram_bytes=64 << 20,
                disk_bytes=1 << 20,
                gpus=tuple(gpus),
                mounts=prepare_volume_mounts(volumes, home=folder, owner_did=DOCTOR_NODE, allowances=()),
                work_dir=folder,
                is_guest=True,
                withholds_logins=True,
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
    while execution.state in (ExecutionState.STARTING, ExecutionState.RUNNING):
        if time.monotonic() > deadline:
            raise TrialError(f"the container did not end within {timeout_s:g} s")
        time.sleep(POLL_S)
        execution = executor.inspect(request.execution_id)
    output = b"".join(executor.read_logs(request.execution_id, stream="both")).decode(errors="replace")
    if execution.exit_code != 0:
        reason = "; ".join(output.strip().splitlines()[-3:]) or execution.detail
        raise TrialError(f"the container ended with code {execution.exit_code}: {reason}")
    return output


@contextmanager
def _temporary_home(home: Path) -> Iterator[Path]:
    """Yield a home for the executor inside that of the site, or where the site's will be created."""
    work = home / "work"
    parent = next(folder for folder in (work, *work.parents) if folder.is_dir())
    for leftover in parent.glob(f"{FOLDER_PREFIX}*"):
        with suppress(OSError):
            if leftover.stat().st_mtime < time.time() - ABANDONED_AFTER_S:
                shutil.rmtree(leftover)
    with tempfile.TemporaryDirectory(prefix=FOLDER_PREFIX, dir=parent) as name:
        # A running site may be building the same image.
        Path(name, "run").mkdir()
        with suppress(OSError):
            Path(name, "run", IMAGE_LOCK).hardlink_to(home / "run" / IMAGE_LOCK)
        yield Path(name)


def _remove_abandoned_containers(engine: Engine) -> None:
    with engine.translate_errors("listing containers"):
        client = engine.client()
        for container in client.containers(all=True, filters={"label": f"{LABEL}.node={DOCTOR_NODE}"}):
            if container["Created"] < time.time() - ABANDONED_AFTER_S:
                with suppress(APIError):
                    client.remove_container(container["Id"], v=True, force=True)
