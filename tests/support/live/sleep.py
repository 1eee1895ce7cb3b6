"""Running sites that quickly put idle deployments to sleep."""

from contextlib import ExitStack, contextmanager

from tests.support.live.operations import get_deployment_info, make_ensemble, onboard_when_free
from tests.support.services import wait_for
from tests.support.site import running_site

QUICK_SLEEP_TIMERS = {"DMS_ALLOCATION_SAMPLE_S": "2", "DMS_DEMAND_LOOK_S": "2"}


@contextmanager
def run_quick_sleep_sites():
    """Give a site that offers nothing yet, and one that lends it a core."""
    with ExitStack() as stack:
        asking, providing = (stack.enter_context(running_site(QUICK_SLEEP_TIMERS)) for _ in range(2))
        onboard_when_free(providing)
        link = asking.json("invite", "--can", "/dms/deployment", "--want", "/dms/deployment")["Link"]
        providing.cli("join", link, "--yes")
        yield asking, providing


def is_asleep(site, key):
    shown = site.read(f"/deployments/{key}/")
    assert shown["status"] != "Failed", shown["reason"]
    return shown["status"] == "Completed" and shown["asleep_at"]


def wait_until_asleep(site, key):
    wait_for(lambda: is_asleep(site, key), timeout_s=180, what="its sleep", every_s=1)


def format_timeline(site, key):
    return "\n".join(
        f"{event['at'][11:23]} {event['text']}" for event in get_deployment_info(site, key)["Events"]
    )


def request_whole_core():
    job = make_ensemble("trap exit TERM; sleep 600 & wait")
    job["allocations"]["one"]["resources"]["cpu"] = {"cores": 1}
    return job
