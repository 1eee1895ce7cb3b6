"""Timers with which a running site quickly puts idle deployments to sleep, and waiting for that."""

from tests.support.services import wait_for

QUICK_SLEEP_TIMERS = {"DMS_ALLOCATION_SAMPLE_S": "2", "DMS_DEMAND_LOOK_S": "2"}


def is_asleep(site, key):
    shown = site.read(f"/deployments/{key}/")
    assert shown["status"] != "Failed", shown["reason"]
    return shown["status"] == "Completed" and shown["asleep_at"]


def wait_until_asleep(site, key):
    wait_for(lambda: is_asleep(site, key), timeout_s=180, what="its sleep", every_s=1)
