"""A site whose worker runs is late, and not dead."""

import os
import time
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.rules.file_locks import try_lock_file
from dmsweb.home import Home
from dmsweb.launch import control
from node.models import Node
from node.notices.alarms import notify_if_site_late
from node.notices.models import Notice
from node.status.metrics import render_prometheus_metrics
from node.workers import delay
from node.workers.selectors import LOST, compute_node_state
from node.workers.services import mark_lost_nodes


@pytest.fixture
def run(people, settings, tmp_path, monkeypatch):
    """The folder `run` of a host node that has been silent for five minutes."""
    (tmp_path / "secrets").symlink_to(settings.DMS_HOME.path("secrets"))
    (tmp_path / "run").mkdir()
    settings.DMS_HOME = Home(tmp_path)
    Node.objects.update(last_seen_at=timezone.now() - timedelta(minutes=5))
    monkeypatch.setenv("DMS_NODE_ID", str(Node.objects.get().pk))
    delay.record_next_due(tmp_path / "run", "monitor", time.time() - 301)
    return tmp_path / "run"


def test_worker_delay_is_shown_on_pages_status_metrics_and_notices(run, admin_client, settings):
    with try_lock_file(run / delay.NODE_LOCK):
        page = admin_client.get("/").text
        assert "The site is 5 min" in page and "No worker runs" not in page
        assert compute_node_state(Node.objects.get()) != LOST and mark_lost_nodes(timezone.now()) == []
        assert control.read_site_status(settings.DMS_HOME)["late_s"] > 300
        assert "\ndms_late_seconds 3" in render_prometheus_metrics()
        notify_if_site_late()
        assert Notice.objects.filter(kind="site_late").exists()
    page = admin_client.get("/").text
    assert "No worker runs" in page and "The site is 5 min" not in page


def test_no_other_node_counts_as_lost_right_after_a_stall_of_the_host_node(run, monkeypatch):
    monkeypatch.setenv("DMS_NODE_ID", "another")
    with try_lock_file(run / delay.NODE_LOCK):
        delay.record_worker_pulse(run)
        os.utime(run / delay.PULSE, (0, time.time() - 300))
        assert mark_lost_nodes(timezone.now()) == []
        delay.record_worker_pulse(run)
        assert mark_lost_nodes(timezone.now()) == []
        assert len(mark_lost_nodes(timezone.now() + timedelta(seconds=21))) == 1
