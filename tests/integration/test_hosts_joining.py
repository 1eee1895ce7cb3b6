"""Machines join and leave a site that has several hosts."""

import pytest

from dmsweb.launch.hosts.kit import FILES
from tests.support.services import wait_for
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


def test_hosts_use_each_others_redis_and_one_that_leaves_keeps_no_secret_of_the_site():
    def find_secrets(home):
        return [name for name in (*FILES, "key/dms.json", "secrets/cli-token") if (home / name).exists()]

    with run_machines(ALONE) as site, running_site(ALONE, start=False) as second:
        first = site.host
        second.cli("worker", "--detach", "--node", "second", "--join", first.json("invite", "--host")["Link"])
        first.cli("machines", "hand-over")
        for host, leads in ((second, True), (first, False)):
            wait_for(
                lambda host=host, leads=leads: host.document["leads"] == leads and host.document["ready"],
                timeout_s=120,
                what="the new roles",
            )
        assert "secrets/site" in find_secrets(first.home)

        assert "is deleted" in first.cli("worker", "leave", "--yes").stdout
        assert find_secrets(first.home) == []
        assert "its key is not at" in first.up(check=False).stderr
        assert len(second.json("get", "nodes")["items"]) == 2
