"""Workers that are processes fight over claims: `python -m tests.integration.claim_race ROUNDS`.

A process of its own, so that it can run on any database: DATABASE_URL or DMS_HOME say which.
"""

import multiprocessing
import os
import signal
import sys
from collections.abc import Callable
from datetime import timedelta
from multiprocessing.process import BaseProcess

import django
import psutil
import pytest
from django.db import connections
from django.utils import timezone

if __name__ == "__main__":
    django.setup()

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Part
from deployments.remote.services import part_messages
from deployments.remote.services.part_messages import DuePartMessage
from deployments.rules.paths import PART
from dmsweb.database.schema import migrate_if_needed
from node.models import Node
from node.outside import OUTSIDE
from node.workers.claims import detect_ended_workers
from node.workers.stopping import Interrupted
from tests.integration.docker_rig import wait_for
from tests.support.deployments import factories
from workers.runtime.task_locks import run_exclusively

FORKS = multiprocessing.get_context("fork")
WORKERS = 4
WAIT_S = 30
LATER = timedelta(hours=1)


def worker(work: Callable[[], object]) -> BaseProcess:
    connections.close_all()
    process = FORKS.Process(target=work, daemon=True)
    process.start()
    return process


def paused(work: Callable[[Callable[[], None]], None]) -> BaseProcess:
    """Return a worker that has stopped where `work` calls its argument."""
    process = worker(lambda: work(lambda: os.kill(os.getpid(), signal.SIGSTOP)))
    wait_for(lambda: psutil.Process(process.pid).status() == psutil.STATUS_STOPPED, "the pause", WAIT_S)
    return process


def ends_well(process: BaseProcess) -> None:
    assert process.pid
    os.kill(process.pid, signal.SIGCONT)
    process.join(WAIT_S)
    assert process.exitcode == 0


def due(node: Node) -> Allocation:
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    )
    deployment_advance(deployment.pk)
    return deployment.allocations.get()


def part_of(row: Allocation) -> Part:
    return Part.objects.create(deployment=row.deployment, site="did:key:zOther", epoch=1)


def one_of_many_gets_the_claim(node: Node) -> None:
    part, together, winners = part_of(due(node)), FORKS.Barrier(WORKERS), FORKS.Value("i", 0)

    def race() -> None:
        together.wait(WAIT_S)
        if part_messages.claim_part(part.pk, timezone.now()):
            with winners.get_lock():
                winners.value += 1

    for process in [worker(race) for _ in range(WORKERS)]:
        ends_well(process)
    assert winners.value == 1


def a_paused_holder_of_a_part_changes_nothing(node: Node) -> None:
    part = part_of(due(node))
    message = DuePartMessage(PART, {}, part.generation)

    def late(pause: Callable[[], None]) -> None:
        mine = part_messages.claim_part(part.pk, timezone.now())
        assert mine
        pause()
        with pytest.raises(Interrupted):
            part_messages.record_part_unreachable(mine, message, "silent", timezone.now())
        with pytest.raises(Interrupted):
            part_messages.record_part_response(mine, message, {"Ports": {}}, timezone.now())
        with pytest.raises(Interrupted):
            part_messages.record_part_refusal(mine, message, Refusal("full", "no room"), timezone.now())
        mine.release()

    first = paused(late)
    assert part_messages.claim_part(part.pk, timezone.now() + LATER)
    before = Part.objects.values().get(pk=part.pk)
    ends_well(first)
    assert Part.objects.values().get(pk=part.pk) == before


def only_the_claims_of_an_ended_worker_are_dropped(node: Node) -> None:
    def holder() -> tuple[BaseProcess, Callable[[], bool]]:
        row = due(node)
        part = part_of(row)

        def hold(pause: Callable[[], None]) -> None:
            assert part_messages.claim_part(part.pk, timezone.now())
            pause()

        return paused(hold), Part.objects.filter(pk=part.pk).exclude(lease_until=None).exists

    detect_ended_workers()  # those of the rounds before
    (living, of_living), (killed, of_killed) = holder(), holder()
    assert not detect_ended_workers()
    killed.kill()
    killed.join(WAIT_S)
    assert [detect_ended_workers(), detect_ended_workers()] == [True, False]
    part_messages.release_abandoned_part_claims()
    assert (of_living(), of_killed()) == (True, False)
    ends_well(living)


def work_for_one_key_is_repeated_by_the_worker_that_has_it() -> None:
    runs, pauses = FORKS.Value("i", 0), list[Callable[[], None]]()

    @run_exclusively
    def work(key: str) -> None:
        runs.value += 1
        if pauses:
            pauses.pop()()

    def slow(pause: Callable[[], None]) -> None:
        pauses.append(pause)
        work("one")

    first = paused(slow)
    work("one")
    work("one")
    assert runs.value == 1
    work("another")
    assert runs.value == 2
    ends_well(first)
    assert runs.value == 3
    killed = paused(slow)
    killed.kill()
    killed.join(WAIT_S)
    work("one")
    assert runs.value == 5


def main(rounds: int) -> None:
    migrate_if_needed(lambda text: None)
    OUTSIDE.probe = None
    node = factories.make_node(cpu_centicores=10_000, ram_bytes=1 << 40, disk_bytes=1 << 40)
    try:
        for _ in range(rounds):
            one_of_many_gets_the_claim(node)
        a_paused_holder_of_a_part_changes_nothing(node)
        only_the_claims_of_an_ended_worker_are_dropped(node)
        work_for_one_key_is_repeated_by_the_worker_that_has_it()
    finally:
        for process in FORKS.active_children():
            process.kill()  # a paused one would not hear another signal


if __name__ == "__main__":
    main(int(sys.argv[1]))
