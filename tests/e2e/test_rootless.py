"""A site on a rootless engine with version 2 control groups: limits, a health check and Open."""

from contextlib import closing
from urllib.parse import urlsplit

import docker
import httpx
import pytest

from tests.support.live.operations import deploy, get_deployment_info, make_ensemble, onboard_when_free
from tests.support.rootless import run_rootless_engine
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(2400)
# A container may use a whole core while it starts, so the page follows the limits.
SERVE = (
    "mkdir /w; cd /sys/fs/cgroup; httpd -p 8080 -h /w; "
    "while :; do cat memory.max cpu.max > /w/new; mv /w/new /w/index.html; sleep 2; done"
)
# The guest is emulated, and so takes many times as long for everything.
PATIENCE_S = 600
SLOW = {"DMS_DOCKER_TIMEOUT_S": "300", "DMS_DOCKER_PROBE_TIMEOUT_S": "60"}


def test_a_service_is_limited_checked_and_opened_on_a_rootless_engine():
    with run_rootless_engine() as address, running_site({"DOCKER_HOST": address, **SLOW}) as site:
        with closing(docker.DockerClient(base_url=address)) as client:
            facts = client.info()
        assert facts["CgroupVersion"] == "2"
        assert "name=rootless" in facts["SecurityOptions"]
        onboard_when_free(site)
        check = {"type": "http", "endpoint": "http://localhost:8080/", "interval": "5s", "timeout": "30s"}
        tree = make_ensemble(SERVE, healthcheck=check)
        tree["allocations"]["one"]["resources"]["cpu"] = {"cores": 0.5}
        made = deploy(site, tree, Name="page")

        def settled():
            placed = get_deployment_info(site, made)["Allocations"]
            return next(
                (one for one in placed if one["health"] == "healthy" or one["status"] == "failed"), None
            )

        found = wait_for(settled, timeout_s=PATIENCE_S, what="a healthy service", every_s=2)
        assert (found["health"], found["attempt"]) == ("healthy", 1), found
        host = urlsplit(site.json("publish", "page", "8080", "--to", "everybody")["address"]).netloc

        def shows_the_limits():
            page = httpx.get(site.url, headers={"Host": host}, trust_env=False, timeout=120)
            return page.text == f"{64 << 20}\n50000 100000\n"

        wait_for(shows_the_limits, timeout_s=PATIENCE_S, what="the limits on the page", every_s=2)
