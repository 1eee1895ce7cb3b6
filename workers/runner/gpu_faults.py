"""Detects faulty GPUs, distinguishes their failures from workload failures, and re-enables recovered GPUs.

Error messages are not trusted, because a workload can forge them. A GPU is faulty only if the driver no longer
reports it, or if the node's test container fails with the GPU and succeeds without it.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace

from django.conf import settings
from django.db import Error as DatabaseFault

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.allocation.rules.assignments import ExecutionEnd
from deployments.models import Allocation
from deployments.rules.failures import CRASHES, Cause
from node.machine.rules.gpu_state import NOT_REPORTED, GpuStatus, make_gpu_key
from node.machine.rules.gpus import Gpu
from node.machine.rules.hardware import GpuUse, HardwareFacts
from node.machine.services.gpus import clear_gpu_fault, read_gpu_states, record_gpu_fault
from node.machine.services.hardware import record_usage_sample, require_machine_probe, require_machine_usage
from node.machine.services.ledger import find_onboarding
from node.models import Node
from node.selectors import read_row_resources
from workers.executors.base import ExecutorError
from workers.executors.docker.self_test import TrialError, find_gpu_problem

logger = logging.getLogger(__name__)


def require_working_gpus(allocation: Allocation) -> None:
    """Raise ExecutorError if a granted card is faulty. Its container might start, and compute on the CPU."""
    if not (granted := {gpu.identity for gpu in allocation.resources.gpus}):
        return
    for state in read_gpu_states(allocation.node, require_machine_usage(allocation.node).gpus):
        if state.gpu.identity in granted and state.status is GpuStatus.FAULTY:
            raise ExecutorError(Cause.GPU_FAILED, f"{state.gpu.label}: {state.reason}")


def examine_gpus_after(allocation: Allocation, ending: ExecutionEnd) -> ExecutionEnd:
    """Return `ending`, with the cause `GPU_FAILED` if one of the attempt's GPUs is faulty. Record that fault."""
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
    revised_ending = ending
    for gpu in allocation.resources.gpus:
        problem = None
        if ending.cause is Cause.START_FAILED:
            problem = _check_card(gpu)
        elif may_be_lost and gpu.identity not in reported:
            problem = NOT_REPORTED
        if problem:
            with suppress(Refusal):  # the node may have been offboarded since the attempt was abandoned
                record_gpu_fault(allocation.node, gpu, problem)
            revised_ending = replace(ending, cause=Cause.GPU_FAILED, detail=f"{gpu.label}: {problem}")
    return ending if allocation.stopping else revised_ending


@dataclass(slots=True)
class GpuWatch:
    """Compares each sample with the offered cards. `checked_at` has the last check of each faulty one."""

    missing_before: frozenset[Gpu] = frozenset()
    checked_at: dict[str, float] = field(default_factory=dict)

    def review(self, node: Node, uses: Iterable[GpuUse]) -> list[Gpu]:
        """Record new faults and recheck known ones. Return the GPUs missing from two consecutive samples."""
        if (offer := find_onboarding(node)) is None:
            return []
        reported = {use.gpu.identity for use in uses}
        missing = set()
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
                self._recheck_faulty_gpu(node, gpu, key)
        lost = list(missing & self.missing_before)  # one sample may be a glitch
        self.missing_before = frozenset(missing)
        return lost

    def _recheck_faulty_gpu(self, node: Node, gpu: Gpu, key: str) -> None:
        if key in self.checked_at and time.monotonic() < self.checked_at[key] + NUMBERS.gpu_recheck_s:
            return
        problem = _check_card(gpu)
        self.checked_at[key] = time.monotonic()
        if problem:
            record_gpu_fault(node, gpu, problem)
        elif problem is not None:
            clear_gpu_fault(node, key, f"{gpu.label} works again")


def list_attempts_on(node: Node, lost: Iterable[Gpu]) -> Iterator[tuple[str, str, str]]:
    """Yield executor, execution id and reason for each running attempt that holds a lost card."""
    running = Allocation.objects.filter(node=node, status=Allocation.Status.RUNNING).defer("spec")
    for card in lost:
        for allocation in running:
            if any(gpu.identity == card.identity for gpu in allocation.resources.gpus):
                yield allocation.executor, allocation.execution_id, f"{card.label}: {NOT_REPORTED}"


def _read_driver_problem() -> str:
    return HardwareFacts.parse(require_machine_probe().hardware()).gpu_driver_problem


def _check_card(gpu: Gpu) -> str | None:
    """Return the card's problem; empty if it has none, and None if that is not known."""
    try:
        return find_gpu_problem(settings.DMS_HOME.root, gpu)
    except TrialError as error:
        logger.warning("%s cannot be checked, because no container runs: %s", gpu.label, error)
        return None
