"""The admin shows the periodic tasks with their last run, and says when no beat sends them."""

from types import SimpleNamespace

import pytest
from django.db import connection
from django.urls import reverse

from node.models import PeriodicTask
from workers.runtime import periodic

pytestmark = pytest.mark.django_db(databases="__all__")


@pytest.fixture(autouse=True)
def nothing_noted() -> None:
    periodic._last_errors.clear()
    periodic._unwritten.clear()


def ran(task: str, queue: str, outcome: object = None) -> None:
    request = SimpleNamespace(delivery_info={"routing_key": queue})
    periodic.record_periodic_run(SimpleNamespace(name=f"workers.tasks.{task}", request=request), outcome)


def test_task_runs_are_recorded_periodically_and_changed_outcomes_at_once(django_assert_num_queries) -> None:
    ran("monitor.nodes", "monitor")
    with django_assert_num_queries(0):
        ran("monitor.nodes", "monitor")
        ran("orchestrate.advance", "orchestrator")
    ran("monitor.nodes", "monitor", OSError("no room"))
    assert PeriodicTask.objects.get().error == "OSError: no room"
    ran("monitor.nodes", "monitor")
    assert PeriodicTask.objects.get().error == ""


def test_runs_that_end_during_a_write_are_batched_into_the_next(django_assert_num_queries) -> None:
    def others_end_first(execute, *statement):
        ran("monitor.news", "monitor")
        ran("monitor.grants", "monitor", OSError("no room"))
        return execute(*statement)

    with django_assert_num_queries(1), connection.execute_wrapper(others_end_first):
        ran("monitor.nodes", "monitor")
    with django_assert_num_queries(1):
        ran("monitor.nodes", "monitor")
    errors = dict(PeriodicTask.objects.values_list("name", "error"))
    assert errors == {"nodes": "", "news": "", "grants": "OSError: no room"}


def test_page_shows_a_failed_run_and_a_missing_beat_process(people) -> None:
    ran("monitor.retention", "monitor", OSError("<b>full</b>"))
    client = people.client("alice")
    listed = client.get(reverse("admin:node_periodictask_changelist")).text
    assert "No beat sends these tasks" in listed
    assert " s ago" in listed
    one = client.get(reverse("admin:node_periodictask_change", args=[PeriodicTask.objects.get().pk])).text
    for page in (listed, one):
        assert "workers.tasks.monitor.retention" in page
        assert "OSError: &lt;b&gt;full" in page
