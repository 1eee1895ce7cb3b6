"""When work keeps a machine awake. tests/e2e/test_service.py takes the real lock."""

import pytest
from django.utils import timezone

from deployments.lending.services import pause_lending, reclaim_gpus
from dmsweb.home import SERVICE, Home
from dmsweb.launch.doctor import sleep
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.guest_jobs import create_guest, run_job
from workers.probes.power import is_on_battery
from workers.runner import sleep_lock
from workers.runner.sleep_lock import should_stay_awake

pytestmark = pytest.mark.ci


@pytest.mark.django_db
def test_sleep_lock_needs_consent_work_and_mains_power_and_ends_on_take_back(node, guest_kind, monkeypatch):
    monkeypatch.setattr(sleep_lock, "is_on_battery", lambda: False)
    Node.objects.update(preferences={"keep_awake": True})
    assert not should_stay_awake(node)
    run_job(create_guest(guest_kind), factories.make_ensemble({"main": factories.make_allocation()}))
    for preferences in ({}, {"keep_awake": False}, {"keep_awake": True}):
        Node.objects.update(preferences=preferences)
        assert should_stay_awake(node) is preferences.get("keep_awake", False)

    with monkeypatch.context() as patch:
        patch.setattr(sleep_lock, "is_on_battery", lambda: True)
        assert not should_stay_awake(node)

    pause_lending(node.identity, timezone.now())
    reclaim_gpus(node, ["GPU-a"], timezone.now())
    assert should_stay_awake(node)
    pause_lending(node.identity, timezone.now(), evicts=True)
    assert not should_stay_awake(node)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"status": "Discharging"}, True),
        ({"status": "Not charging"}, False),
        ({"status": "Discharging", "scope": "Device"}, False),
    ],
    ids=["laptop on battery", "laptop on mains", "wireless mouse"],
)
def test_only_the_system_battery_counts_as_running_on_battery(tmp_path, files, expected):
    (tmp_path / "supply").mkdir()
    for name, text in files.items():
        (tmp_path / "supply" / name).write_text(f"{text}\n")
    assert is_on_battery(tmp_path) is expected


@pytest.mark.parametrize(
    ("keep_awake", "inhibitor", "version", "is_service", "is_ok"),
    [
        (False, "true", 257, False, False),
        (True, "false", 257, False, False),
        (True, "true", 256, False, False),
        (True, "true", 256, True, True),
        (True, "true", 257, False, True),
    ],
)
def test_doctor_suggests_the_desktop_setting_unless_the_sleep_lock_works(
    monkeypatch, tmp_path, keep_awake, inhibitor, version, is_service, is_ok
):
    monkeypatch.setattr(sleep, "INHIBIT_SLEEP", (inhibitor,))
    monkeypatch.setattr(sleep, "read_systemd_version", lambda: version)
    check = sleep.check_sleep_lock(Home(SERVICE if is_service else tmp_path), keep_awake=keep_awake)
    assert check.ok is is_ok
    assert (sleep.DESKTOP_SETTING in check.hint) is not is_ok
