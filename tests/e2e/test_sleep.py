"""A container sleeps, and curl, ssh and forward wake it with its files: here, and on a lent machine."""

import os
import subprocess

import httpx
import pytest

from tests.support.live.forwarding import forward_port
from tests.support.live.operations import IMAGE, call, deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.sleep import (
    format_timeline,
    request_whole_core,
    run_quick_sleep_sites,
    wait_until_asleep,
)
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(600)
# Each start adds a letter to a file of the container.
COUNTS_STARTS = "trap exit TERM; printf x >> /tmp/starts; httpd -f -p 8000 -h /tmp & wait"


@pytest.fixture(scope="module")
def sites():
    with run_quick_sleep_sites() as made:
        yield made


def curl(site, token):
    words = ["curl", "-sS", "--noproxy", "*", "-m", "200", "--oauth2-bearer", token, f"{site.url}/starts"]
    return subprocess.Popen(words, stdout=subprocess.PIPE, text=True)


def test_http_ssh_and_forward_each_wake_the_container_with_its_files(sites, tmp_path, monkeypatch):
    site = sites[1]
    monkeypatch.setitem(site.environment, "HOME", os.fspath(tmp_path))
    key = site.cli(
        "run", "--name", "nap", "--sleep-after", "5s", IMAGE, "sh", "-c", COUNTS_STARTS
    ).stdout.strip()
    wait_until_asleep(site, key)
    assert "Sleeping" in site.cli("ps").stdout and "Sleep frees 0.5 cores" in site.cli("usage").stderr
    token = site.cli("service-token", "new", "nap", "8000").stdout.strip()
    assert curl(site, token).communicate()[0] == "xx", format_timeline(site, key)
    wait_until_asleep(site, key)
    assert site.cli("ssh", "nap", "--", "cat", "/tmp/starts").stdout == "xxx"
    wait_until_asleep(site, key)
    with forward_port(site, "nap", "0:8000") as (port, _):
        assert httpx.get(f"http://127.0.0.1:{port}/starts", trust_env=False, timeout=120).text == "xxxx"
    wait_until_asleep(site, key)
    site.cli("stop", "nap")
    assert "terminated" in curl(site, token).communicate()[0]


def test_sleeping_container_on_a_lent_machine_survives_pruning_and_waits_for_capacity(sites):
    asking, providing = sites
    key = deploy(asking, make_ensemble(COUNTS_STARTS) | {"sleep_after": "5s"}, Name="guest")
    wait_until_asleep(asking, key)
    assert key not in providing.cli("prune", "--all", "--all-owners", "--yes", "--json").stdout
    wait_for_status(providing, other := deploy(providing, request_whole_core()), "Running")
    held = curl(asking, call(asking, "open/token/new", EnsembleID=key, Port=8000)["Token"])
    wait_for(lambda: asking.read(f"/deployments/{key}/")["queue_place"] == 1, timeout_s=60, what="its place")
    shut_down(providing, other)
    assert held.communicate()[0] == "xx", format_timeline(asking, key)
    shut_down(asking, key)
