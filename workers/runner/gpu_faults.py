"""Detects faulty GPUs, distinguishes their failures from workload failures, and re-enables recovered GPUs.

Error messages are not trusted, because a workload can forge them. A GPU is faulty only if the driver no longer
reports it, if the node's test container fails with the GPU and succeeds without it, or if the node's own computation
fails in the driver.
"""

import logging
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Final

from django.conf import settings
from django.db import Error as DatabaseFault
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.models import Allocation
from deployments.rules.failures import CRASHES, Cause
from node.machines.rules.gpu_state import NOT_REPORTED, GpuStatus, make_gpu_key
from node.machines.rules.gpus import NVIDIA, Gpu
from node.machines.rules.hardware import GpuUse, HardwareFacts
from node.machines.services.gpus import clear_gpu_fault, read_gpu_states, record_gpu_fault
from node.machines.services.hardware import record_usage_sample, require_machine_probe, require_machine_usage
from node.machines.services.ledger import find_onboarding
from node.models import Node
from node.selectors import read_row_resources
from node.statements import GpuRecovered
from workers.docker.nvidia import list_device_ids
from workers.docker.self_test import TrialError, find_gpu_problem
from workers.executors.base import ExecutorError
from workers.probes.cuda_health import run_test_computation
from workers.probes.wsl import is_wsl
from workers.runtime.boot import detect_last_resume

logger = logging.getLogger(__name__)
# The ends that a dead driver can cause, unlike an exceeded limit.
PROGRAM_FAILURES: Final = frozenset({Cause.EXIT_CODE, Cause.EXITED, Cause.UNHEALTHY})
RESUME_CRASH_WINDOW: Final = timedelta(minutes=2)
CRASHED_AFTER_RESUME: Final = "the program crashed right after the machine resumed from a suspend"


def require_working_gpus(allocation: Allocation) -> None:
    """Raise ExecutorError if a granted card is faulty. Its container might start, and compute on the CPU."""
    if not (granted := {gpu.identity for gpu in allocation.resources.gpus}):
        return
    for state in read_gpu_states(allocation.node, require_machine_usage(allocation.node).gpus):
        if state.gpu.identity in granted and state.status is GpuStatus.FAULTY:
            raise ExecutorError(Cause.GPU_FAILED, f"{state.gpu.label}: {state.reason}")


def examine_gpus_after(allocation: Allocation, ending: ExecutionEnd) -> ExecutionEnd:
    """Return `ending`, with the cause `GPU_FAILED` if one of the attempt's GPUs is to blame. Record a lasting fault."""
    try:
        return _record_faulty_gpus(allocation, ending)
    except DatabaseFault:
        raise  # the runner repeats the step
    except Exception:
        # A failed diagnosis must not keep the attempt from ending and freeing its resources.
        logger.exception("checking the GPUs of %s", allocation.pk)
        return ending


def _record_faulty_gpus(allocation: Allocation, ending: ExecutionEnd) -> ExecutionEnd:
    if not allocation.resources.gpus:
        return ending
    # Take a new sample: the previous one includes this attempt's load, which would be attributed to the machine's
    # owner.
    reported = {Gpu.parse(use).identity for use in record_usage_sample(allocation.node).gpus}
    # Running programs survive a driver update, so a driver problem does not explain a crash.
    may_be_lost = ending.cause in CRASHES | {Cause.KILLED} and not _read_driver_problem()
    may_have_lost_cuda = may_be_lost and ending.cause in PROGRAM_FAILURES
    revised_ending = ending
    # A suspend can destroy the program's GPU memory even if CUDA works for new programs, so no card is faulty for it.
    if may_have_lost_cuda and _has_crashed_after_resume(allocation, ending):
        revised_ending = replace(ending, cause=Cause.GPU_FAILED, detail=CRASHED_AFTER_RESUME)
    for gpu in allocation.resources.gpus:
        problem = None
        if ending.cause is Cause.START_FAILED:
            problem = _check_card(gpu)
        elif may_be_lost and gpu.identity not in reported:
            problem = NOT_REPORTED
        elif may_have_lost_cuda:
            problem = _find_cuda_fault(gpu)
        if problem:
            with suppress(Refusal):  # the node may have been offboarded since the attempt was abandoned
                record_gpu_fault(allocation.node, gpu, problem)
            revised_ending = replace(ending, cause=Cause.GPU_FAILED, detail=f"{gpu.label}: {problem}")
    return ending if allocation.stopping else revised_ending


def _has_crashed_after_resume(allocation: Allocation, ending: ExecutionEnd) -> bool:
    resumed_at = _detect_last_resume()
    if resumed_at is None or allocation.started_at is None:
        return False
    has_run_through_suspend = allocation.started_at < resumed_at
    return has_run_through_suspend and (ending.at or timezone.now()) < resumed_at + RESUME_CRASH_WINDOW


@dataclass(slots=True)
class GpuWatch:
    """Compares each sample with the offered cards. `checked_at` has the last check of each faulty one."""

    missing_before: frozenset[Gpu] = frozenset()
    checked_at: dict[str, float] = field(default_factory=dict)
    resumed_at: datetime | None = None

    def review(self, node: Node, uses: Iterable[GpuUse]) -> list[Gpu]:
        """Record new faults and recheck known ones. Return the GPUs on which work cannot continue.

        Those are missing from two consecutive samples, or their CUDA is still dead at a recheck. Ending their work
        also releases the driver's module, which the owner could not reload otherwise.
        """
        if (offer := find_onboarding(node)) is None or not offer.gpus:
            return []
        previous_resume, self.resumed_at = self.resumed_at, _detect_last_resume()
        has_resumed = self.resumed_at != previous_resume
        reported = {use.gpu.identity for use in uses}
        missing, without_cuda = set(), []
        for gpu in read_row_resources(offer, node).gpus:
            key = make_gpu_key(gpu)
            if gpu.identity not in reported:
                self.checked_at.pop(key, None)
                driver_problem = _read_driver_problem()
                reason = driver_problem or NOT_REPORTED
                if offer.gpu_faults.get(key) != reason:
                    record_gpu_fault(node, gpu, reason)
                if not driver_problem:
                    missing.add(gpu)
            elif key in offer.gpu_faults:
                if self._recheck_faulty_gpu(node, gpu, key):
                    without_cuda.append(gpu)
            elif has_resumed and (cuda_fault := _find_cuda_fault(gpu)):
                record_gpu_fault(node, gpu, cuda_fault)
        lost = list(missing & self.missing_before)  # one sample may be a glitch
        self.missing_before = frozenset(missing)
        return lost + without_cuda

    def _recheck_faulty_gpu(self, node: Node, gpu: Gpu, key: str) -> bool:
        """Update or clear the card's fault, if a check is due. Return whether this check has found CUDA dead."""
        if key in self.checked_at and time.monotonic() < self.checked_at[key] + NUMBERS.gpu_recheck_s:
            return False
        container_problem = _check_card(gpu)
        cuda_fault = _find_cuda_fault(gpu)
        self.checked_at[key] = time.monotonic()
        if problem := cuda_fault or container_problem:
            record_gpu_fault(node, gpu, problem)
        elif container_problem is not None:
            clear_gpu_fault(node, key, GpuRecovered(gpu.label))
        return bool(cuda_fault)


def list_attempts_on(node: Node, lost: Iterable[Gpu]) -> Iterator[tuple[str, str, str]]:
    """Yield executor, execution id and reason for each running attempt that holds a lost card."""
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING).defer("spec")
    offer = find_onboarding(node)
    faults = offer.gpu_faults if offer else {}
    for card in lost:
        reason = faults.get(make_gpu_key(card), NOT_REPORTED)
        for allocation in running:
            if any(gpu.identity == card.identity for gpu in allocation.resources.gpus):
                yield allocation.executor, allocation.execution_id, f"{card.label}: {reason}"


def _read_driver_problem() -> str:
    return HardwareFacts.parse(require_machine_probe().hardware()).gpu_driver_problem


def _detect_last_resume() -> datetime | None:
    return detect_last_resume(settings.DMS_HOME.path("run", "suspended-seconds"))


def _find_cuda_fault(gpu: Gpu) -> str:
    """Return how CUDA fails on the card and how to repair it; empty if it works, or if that is not known."""
    if gpu.vendor != NVIDIA:
        return ""
    (device_id,) = list_device_ids([gpu.document()])
    failure = run_test_computation(device_id)
    if failure is None:
        return ""
    if not failure.is_driver_fault:
        logger.warning("CUDA cannot be checked on %s: %s", gpu.label, failure.reason)
        return ""
    reload_driver = "`sudo modprobe -r nvidia_uvm && sudo modprobe nvidia_uvm`"
    repair = "`wsl --shutdown` in Windows" if is_wsl() else reload_driver
    return f"CUDA does not work ({failure.reason}); the machine's owner can run {repair}, or reboot"


def _check_card(gpu: Gpu) -> str | None:
    """Return the card's problem; empty if it has none, and None if that is not known."""
    try:
        return find_gpu_problem(settings.DMS_HOME.root, gpu)
    except TrialError as error:
        logger.warning("%s cannot be checked, because no container runs: %s", gpu.label, error)
        return None
