"""The state machine under a worker that is killed at every step: rows, broker, engine and time as they may happen.

A seed draws what happens. From each moment of each step at which something has just become lasting (a commit, a change
in the engine, a wake-up) a new process takes over what a killed one left; once all is quiet everything must be where it
belongs. `DMS_CRASH_LIVES=2000 DMS_CRASH_POINTS=0 DMS_CRASH_SEED=1` looks longer, at all moments, from another seed.
"""

import itertools
import logging
import os
from collections import Counter
from collections.abc import Iterator

import pytest

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from node.outside import OUTSIDE
from node.pages import live
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.examples import get_search_length, get_search_seed, is_soak
from tests.unit.workers.runner.crash.life import Life
from tests.unit.workers.runner.crash.points import given_time, in_memory
from tests.unit.workers.runner.crash.shapes import part
from tests.unit.workers.runner.crash.site import Site
from workers.executors import registry
from workers.runner import reconciliation, stop_actions

# Its worlds are copies of a database in memory.
pytestmark = [pytest.mark.ci, pytest.mark.sqlite]
LIVES = int(os.environ.get("DMS_CRASH_LIVES", get_search_length(9)))
POINTS_MAX = int(os.environ.get("DMS_CRASH_POINTS", "4"))
SEED = int(os.environ.get("DMS_CRASH_SEED", get_search_seed()))
STEPS = 40
KINDS = {
    *("a commit", "a wake-up", "a network made", "a creation", "a start", "a stop", "a kill"),
    *("a removal", "a network removed", "log kept", "files removed", "a refused write", "a preparation"),
}


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    sites: list[Site] = []
    numbers = itertools.count()

    def happened(what: str) -> None:
        for one in sites:
            one.noted(what)

    with given_time(monkeypatch) as clock, in_memory(happened) as memory:
        made = Site(memory, happened, clock)
        sites.append(made)
        monkeypatch.setattr("uuid.uuid1", lambda: f"{next(numbers)}")
        monkeypatch.setattr(live, "publish_live_update", lambda *_: None)
        monkeypatch.setattr("node.wake.current_app.send_task", lambda task, args, **_: made.send(task, *args))
        monkeypatch.setattr(stop_actions, "store_attempt_log", lambda _: happened("log kept"))
        monkeypatch.setattr(reconciliation, "store_attempt_log", lambda _: happened("log kept"))
        monkeypatch.setattr(OUTSIDE, "probe", None)
        monkeypatch.setitem(
            registry._executors_by_process, (os.getpid(), made.node.identity.did), {"docker": made.engine}
        )
        logging.getLogger().addHandler(made.swallowed)
        logging.disable(logging.WARNING)
        yield made
        logging.disable(logging.NOTSET)
        logging.getLogger().removeHandler(made.swallowed)


@pytest.mark.django_db(transaction=True)
@pytest.mark.timeout(0 if "DMS_CRASH_LIVES" in os.environ else 600)
def test_crash_at_any_step_loses_no_acknowledged_change(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    hit: Counter[str] = Counter()
    seen: set[object] = set()
    known: set[str] = set()
    start = site.moment()
    Life(site, SEED, points_max=0, hit=hit, seen=seen, known=known).walks()
    for seed in range(SEED, SEED + LIVES):
        site.back_to(start)
        life = Life(site, seed, points_max=POINTS_MAX, hit=hit, seen=seen, known=known)
        try:
            life.lives(STEPS)
        except Exception as error:
            text = "\n".join(life.told)
            error.add_note(f"seed {seed}:\n{text}")
            raise
    with capsys.disabled():
        told = ", ".join(f"{count} x {kind}" for kind, count in sorted(hit.items()))
        print(
            f"\n{LIVES} lives of {STEPS} steps, killed {hit.total()} times in {len(seen)} situations, "
            f"just after {told}"
        )
    # A write outside a transaction would be a crash point too, but the steps that are tried here need none.
    hit.pop("a write", None)
    # One life does not meet every kind of moment.
    assert set(hit) == KINDS if is_soak() else set(hit) >= {"a commit", "a start", "a stop"}


@pytest.mark.django_db(transaction=True)
def test_service_waits_for_dependencies_after_engine_restart(site: Site) -> None:
    site.submit(factories.make_ensemble({"base": part(), "app": part(depends_on=["base"])}))
    for _ in range(3):
        site.sweep()
    app, base = Allocation.objects.order_by("name")
    alive = site.engine.machine.alive
    assert [one.allocation_id for one in alive()] == [base.pk, app.pk]
    site.engine_restarts()
    # The worker hears of the end of `app` first.
    site.runner.record_exits([app.execution_id])
    site.runner.sync()
    assert [one.allocation_id for one in alive()] == [base.pk, app.pk]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("name", "said"), [("shop", "db of shop"), ("other", "another deployment")])
def test_new_version_waits_until_previous_version_releases_its_volume(
    site: Site, name: str, said: str
) -> None:
    volume = {"type": "local", "src": "rows", "mount_destination": "/rows"}
    tree = factories.make_ensemble({"db": part(volume=[volume])})
    site.submit(tree, name="shop")
    site.sweep()
    (before,) = Allocation.objects.all()
    site.cancel(before.deployment_id)
    site.submit(tree, name=name)
    deployment_advance(site.told.deployments[-1])
    after = Allocation.objects.exclude(pk=before.pk).get()
    alive = site.engine.machine.alive
    run.start_allocation(after.pk)
    assert [one.allocation_id for one in alive()] == [before.pk]
    after.refresh_from_db()
    assert after.progress.startswith(f"waits until {said} (")
    site.sweep()
    site.sweep()
    assert [one.allocation_id for one in alive()] == [after.pk]
