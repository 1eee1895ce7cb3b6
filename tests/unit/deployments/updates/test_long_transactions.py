"""No request holds SQLite's write lock for long, also at the limits of its input. Heartbeats wait for that lock."""

import time
import traceback
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.arrays import services
from deployments.arrays.feeder import advance_array
from deployments.models import Array, ArrayTask, Deployment
from dmsweb.database.sqlite.gate import WriteGate
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service

pytestmark = [
    pytest.mark.ci,
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.sqlite,
]
ARRAY = "/dms/node/deployment/array"
TASK = factories.make_ensemble({"one": make_service() | {"type": "task"}})


@pytest.fixture
def longest(monkeypatch):
    """Return the processor time and the place of the longest transaction. Other work on the machine does not count."""
    held, began, acquire, release = [], [], WriteGate.acquire, WriteGate.release

    def entered(gate, timeout_s):
        acquire(gate, timeout_s)
        began.append(time.thread_time())

    def left(gate):
        took = time.thread_time() - began.pop()
        held.append((took, [one.name for one in traceback.extract_stack()[-14:]] if took > 0.2 else []))
        release(gate)

    monkeypatch.setattr(WriteGate, "acquire", entered)
    monkeypatch.setattr(WriteGate, "release", left)
    return lambda: max(held)


@pytest.mark.release
def test_the_largest_array_never_holds_up_a_heartbeat(scene, longest):
    key = scene.ask(f"{ARRAY}/new", Ensemble=TASK, Indices=f"1-{NUMBERS.array_tasks_max}")["Array"]["ID"]
    assert ArrayTask.objects.count() == NUMBERS.array_tasks_max
    for verb in ("cancel", "retry", "cancel", "delete"):
        scene.ask(f"{ARRAY}/{verb}", ID=key)
        if verb == "cancel":
            advance_array(key, lambda _: False, timezone.now())
    assert longest()[0] < NUMBERS.node_beat_s / 2, longest()


def test_array_whose_creation_was_interrupted_never_runs(scene, monkeypatch):
    store = services._store_tasks
    monkeypatch.setattr(services, "TASK_BATCH_SIZE", 2)
    monkeypatch.setattr(
        services, "_store_tasks", lambda *given, last: None if last else store(*given, last=last)
    )
    key = scene.ask(f"{ARRAY}/new", Ensemble=TASK, Indices="1-3")["Array"]["ID"]
    assert scene.refusal(f"{ARRAY}/cancel", ID=key).status == 409
    advance_array(key, lambda _: False, timezone.now())
    assert (ArrayTask.objects.count(), Deployment.objects.count()) == (2, 0)
    advance_array(key, lambda _: False, timezone.now() + timedelta(hours=1))
    assert not Array.objects.exists()
