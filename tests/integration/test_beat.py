"""Beat's scheduler with a real Redis: its lease, the nodes that it follows, and the queues that it fills."""

import json
import logging
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery
from celery.schedules import crontab
from django.db import OperationalError, connection
from django.utils import timezone
from redis import Redis

from capabilities.config.numbers import NUMBERS
from node.models import Node, PeriodicTask
from node.periodic.lease import KEY, read_beat_lease_holder
from node.wake import format_node_queue
from tests.support.node.hardware import make_node
from tests.support.services import run_redis
from workers.runtime import beat
from workers.runtime.periodic import PAUSE_HEADER
from workers.runtime.schedule import EACH_NODE, every

pytestmark = [pytest.mark.ci, pytest.mark.postgresql, pytest.mark.django_db(transaction=True)]


@dataclass
class Rig:
    """An application with a small schedule, and a clock that the test moves."""

    app: Celery
    redis: Redis
    now: float = 1_000.0
    suspended_s: float = 0.0

    def read_clock(self, clock: int) -> float:
        """Read one of Linux's clocks. Only the boot clock runs during a suspend."""
        return self.now + (self.suspended_s if clock == time.CLOCK_BOOTTIME else 0.0)

    def beat(self) -> beat.Scheduler:
        return beat.Scheduler(app=self.app)

    def run(self, seconds: float, *beats: beat.Scheduler, read: bool = True) -> Counter[tuple[str, str]]:
        """Let the beats tick for so long. Count by queue and task what a worker gets, if one `read`s."""
        got: Counter[tuple[str, str]] = Counter()
        until = self.now + seconds
        while self.now < until:
            self.now += max(0.01, min(one.tick() for one in beats))
            for queue in self.queues() if read else ():
                got.update((queue, one["task"]) for one in self.take(queue))
        return got

    def queues(self) -> list[str]:
        return [key.decode() for key in self.redis.scan_iter(_type="list")]

    def take(self, queue: str) -> list[dict[str, Any]]:
        return [json.loads(one)["headers"] for one in self.redis.rpop(queue, 10_000) or ()]


@pytest.fixture
def unserved(tmp_path: Path, settings: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    settings.REDIS_URL = f"unix://{tmp_path}/redis.sock"
    with Celery(broker=f"redis+socket://{tmp_path}/redis.sock", set_as_current=False) as app:
        app.conf.beat_schedule = {
            "site": every("site", 5, "monitor"),
            "hourly": every("hourly", 3_600, "monitor"),
            "node": every("node", 5, EACH_NODE),
        }
        rig = Rig(app, Redis.from_url(settings.REDIS_URL))
        monkeypatch.setattr(time, "clock_gettime", rig.read_clock)
        with closing(rig.redis):
            yield rig


@pytest.fixture
def rig(unserved: Rig, tmp_path: Path) -> Iterator[Rig]:
    with run_redis(tmp_path):
        yield unserved


def living(name: str) -> Node:
    node = make_node(name)
    Node.objects.filter(pk=node.pk).update(last_seen_at=timezone.now())
    return node


def shown() -> set[tuple[str, str | None]]:
    return set(PeriodicTask.objects.values_list("name", "node__name"))


def test_the_site_and_each_living_node_get_their_tasks_once_an_interval(rig: Rig) -> None:
    host, other, _never_seen = living("host"), living("other"), make_node("new")
    assert rig.run(22, rig.beat()) == {
        ("monitor", "site"): 4,
        (format_node_queue(host.pk), "node"): 4,
        (format_node_queue(other.pk), "node"): 4,
    }
    assert shown() == {("site", None), ("hourly", None), ("node", "host"), ("node", "other")}


@pytest.mark.parametrize("away", ["lost_at", "left_at"])
def test_schedule_follows_a_node_that_joins_leaves_and_returns(rig: Rig, away: str) -> None:
    living("host")
    one = rig.beat()
    rig.run(3, one)
    node = living("other")
    its = (format_node_queue(node.pk), "node")
    assert rig.run(10, one)[its] == 1
    Node.objects.filter(pk=node.pk).update(**{away: timezone.now()})
    rig.run(3, one)
    assert rig.run(10, one)[its] == 0
    assert ("node", "other") not in shown()
    Node.objects.filter(pk=node.pk).update(**{away: None})
    assert rig.run(10, one)[its] == 1
    assert ("node", "other") in shown()


def test_sweep_slows_down_without_work_and_resumes_at_the_next_check(rig: Rig) -> None:
    rig.app.conf.beat_schedule = {"sweep": every("sweep", 5, EACH_NODE)}
    nodes, scheduler = [living("idle"), living("busy")], rig.beat()
    idle, busy = ((format_node_queue(node.pk), "sweep") for node in nodes)
    assert rig.run(120, scheduler) == {idle: 2, busy: 2}

    Node.objects.filter(name="busy").update(draining_at=timezone.now())
    rig.redis.flushall()
    assert rig.run(NUMBERS.beat_look_s, scheduler) == {busy: 1}
    assert rig.run(20, scheduler) == {busy: 4}

    Node.objects.update(draining_at=None)
    assert rig.run(40, scheduler) == {busy: 1}


def test_next_message_is_sent_within_the_pause_announced_in_its_header(rig: Rig) -> None:
    """Otherwise the site would count as late. The subject ends while a message waits for a slow worker."""
    rig.app.conf.beat_schedule = {"sweep": every("sweep", 5, EACH_NODE)}
    queue, scheduler = format_node_queue(living("host").pk), rig.beat()
    for draining_at in (timezone.now(), None):
        Node.objects.update(draining_at=draining_at)
        rig.run(12, scheduler, read=False)
    for pause_s in (5, 100, 100):
        assert [message[PAUSE_HEADER] for message in rig.take(queue)] == [pause_s]
        rig.run(pause_s + 1, scheduler, read=False)


def test_overdue_tasks_run_once_right_after_a_suspend(rig: Rig) -> None:
    rig.app.conf.beat_schedule = {
        "hooks": every("resting", 5, "monitor"),
        "hourly": every("hourly", 3_600, "monitor"),
        "daily": every("daily", 86_400, "monitor"),
    }
    scheduler = rig.beat()
    assert rig.run(20, scheduler) == {("monitor", "resting"): 1}

    rig.suspended_s = 8 * 3_600
    assert rig.run(NUMBERS.beat_look_s, scheduler) == {("monitor", "resting"): 1, ("monitor", "hourly"): 1}
    assert rig.run(20, scheduler) == {}


def test_broker_outage_resumes_idle_sweeps(unserved: Rig, tmp_path: Path) -> None:
    unserved.app.conf.beat_schedule = {"hooks": every("hooks", 5, "network")}
    scheduler = unserved.beat()
    for _ in range(2):
        with run_redis(tmp_path):
            assert unserved.run(20, scheduler) == {("network", "hooks"): 1}
        unserved.run(4, scheduler, read=False)


def test_a_second_beat_stands_by_and_takes_over_when_the_first_stops(rig: Rig) -> None:
    assert read_beat_lease_holder() == ""
    first, second = rig.beat(), rig.beat()
    assert rig.run(22, first, second) == {("monitor", "site"): 4}
    second.close()
    assert read_beat_lease_holder().startswith("process ")
    first.close()
    assert read_beat_lease_holder() == ""
    assert rig.run(9, second) == {("monitor", "site"): 1}


def test_a_beat_whose_lease_has_run_out_leaves_the_work_to_its_successor(rig: Rig) -> None:
    first, second = rig.beat(), rig.beat()
    rig.run(3, first)
    assert 0 < rig.redis.pttl(KEY) <= 1_000 * NUMBERS.beat_lease_s
    rig.redis.delete(KEY)
    rig.now += NUMBERS.beat_lease_s
    second.tick()
    assert rig.run(12, first) == {}
    first.close()
    assert read_beat_lease_holder()


def test_a_task_has_one_waiting_message_which_does_not_expire(rig: Rig) -> None:
    host, one = living("host"), rig.beat()
    rig.run(3, one)
    PeriodicTask.objects.filter(name="hourly").update(last_run_at=timezone.now() - timedelta(hours=2))
    one.close()
    # A second beat knows nothing of what the first has sent.
    for _ in range(2):
        with closing(rig.beat()) as one:
            rig.run(60, one, read=False)
    waiting = [*rig.take("monitor"), *rig.take(format_node_queue(host.pk))]
    assert sorted(message["task"] for message in waiting) == ["hourly", "node", "site"]
    assert [message["expires"] for message in waiting] == [None] * 3


def test_a_task_is_sent_behind_a_backlog_and_again_after_its_message_was_lost(rig: Rig) -> None:
    one = rig.beat()
    for _ in range(2):
        for _ in range(50):
            rig.app.send_task("site", queue="monitor")
        rig.run(20, one, read=False)
        assert sum("celery_beat_task" in message for message in rig.take("monitor")) == 1


def test_new_beat_continues_from_the_last_recorded_runs(rig: Rig) -> None:
    with closing(rig.beat()) as first:
        first.tick()
    PeriodicTask.objects.filter(name="hourly").update(last_run_at=timezone.now() - timedelta(minutes=59))
    second = rig.beat()
    assert rig.run(30, second)["monitor", "hourly"] == 0
    assert rig.run(60, second)["monitor", "hourly"] == 1


def test_periodic_task_rows_follow_the_schedule_of_a_new_version(rig: Rig) -> None:
    with closing(rig.beat()) as old:
        old.tick()
    rig.app.conf.beat_schedule = {
        "site": every("renamed", 7, "monitor"),
        "nightly": {"task": "nightly", "schedule": crontab(minute=0, hour=3)},
    }
    rig.beat().tick()
    assert set(PeriodicTask.objects.values_list("name", "task", "interval_s")) == {
        ("site", "renamed", 7),
        ("nightly", "nightly", None),
    }


def test_beat_waits_for_a_broker_that_is_away(unserved: Rig, tmp_path: Path) -> None:
    one = unserved.beat()
    # After an outage every sweep is due, because wake-ups were lost.
    for expected in ({"site"}, {"site", "hourly"}):
        unserved.run(60, one, read=False)
        assert read_beat_lease_holder() == ""
        with run_redis(tmp_path):
            assert {task for _, task in unserved.run(9, one)} == expected
    one.close()


def test_broker_outage_between_two_polls_logs_one_line(
    unserved: Rig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    one = unserved.beat()
    with run_redis(tmp_path):
        unserved.run(4.5, one)
    unserved.now += 1.4  # a task is due, and the next look is not
    one.tick()
    [line] = [line for line in caplog.records if line.levelno >= logging.WARNING]
    assert line.getMessage().startswith("beat waits for the broker") and not line.exc_info
    with run_redis(tmp_path):
        assert {task for _, task in unserved.run(9, one)} == {"site", "hourly"}
        one.close()


@pytest.mark.parametrize(("failing", "sent"), [(("SELECT", "INSERT"), 0), (("INSERT",), 2)])
def test_beat_survives_an_unavailable_or_full_database(rig: Rig, failing: tuple[str, ...], sent: int) -> None:
    def fail(execute: Any, statement: str, *rest: Any) -> Any:
        if statement.startswith(failing):
            raise OperationalError("no")
        return execute(statement, *rest)

    one = rig.beat()
    with connection.execute_wrapper(fail):
        assert rig.run(12, one)["monitor", "site"] == sent
    assert rig.run(9, one)["monitor", "site"] >= 1
    assert ("site", None) in shown()
