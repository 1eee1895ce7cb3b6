"""A worker node joins a site that has several hosts."""

import pytest

from tests.support.site import running_site
from tests.support.workers import run_machines

pytestmark = pytest.mark.timeout(600)
ALONE = {"DMS_P2P": "off"}


def test_a_joining_worker_node_follows_the_leader_before_it_is_ready(tmp_path):
    """A later change of its role would kill the worker, and the first deployment could find the node lost."""
    with (
        run_machines(ALONE) as site,
        running_site(ALONE, start=False) as second_host,
        running_site(ALONE, start=False) as worker,
    ):
        site.host.cli("site", "storage", str(tmp_path))
        link = site.host.json("invite", "--host")["Link"]
        second_host.cli("worker", "--detach", "--node", "second", "--join", link)

        link = site.host.json("invite", "--worker")["Link"]
        status = worker.json("worker", "--detach", "--node", "lab", "--join", link)

        assert (status["ready"], status["leads"]) == (True, False)
        assert (worker.home / "log" / "worker.log").read_text().count(" ready.") == 1
