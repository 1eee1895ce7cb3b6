"""Worker nodes reach the site's Redis and PostgreSQL over pinned TLS, also those that joined under release 0.7."""

import json
import os
import socket
import subprocess
from pathlib import Path

import pytest

from dmsweb.testbed import release
from tests.support.live import operations
from tests.support.releases import V0_7, install_release
from tests.support.require import require
from tests.support.services import find_free_port, run_postgres
from tests.support.site import Site, running_site
from tests.support.workers import run_machines

pytestmark = pytest.mark.timeout(600)
ALONE = {"DMS_P2P": "off", "DMS_ONBOARD_MIN_PERCENT": "1"}


def is_broker_reachable(host: Site) -> bool:
    address, port = host.environment["DMS_BROKER_LISTEN"].split(":")
    with socket.socket() as probe:
        return probe.connect_ex((address, int(port))) == 0


def assert_runs_work_over_pinned_tls(host: Site, worker: Site, name: str) -> None:
    addresses = json.loads((worker.home / "secrets" / "worker.json").read_text())
    assert addresses["redis_url"].startswith("rediss://")
    assert "sslmode=verify-ca" in addresses["database_url"]
    operations.onboard_when_free(host, "--node", name)
    task = operations.make_ensemble("echo through", kind="task", executor="process")
    deployment = operations.deploy(host, task)
    operations.wait_for_status(host, deployment, "Completed")
    assert "through" in host.cli("logs", deployment).stdout


def test_redis_listens_only_after_an_invitation() -> None:
    require("bwrap")
    with run_machines(ALONE) as site:
        assert not is_broker_reachable(site.host)
        address, port = site.host.environment["DMS_BROKER_LISTEN"].split(":")
        with socket.create_server((address, int(port))):
            assert "cannot listen on port" in site.host.cli("invite", "--worker", check=False).stderr
        worker = site.join("two")
        assert is_broker_reachable(site.host)
        assert_runs_work_over_pinned_tls(site.host, worker, "two")


def test_worker_node_of_release_0_7_changes_to_tls_without_a_new_invitation() -> None:
    require("bwrap")
    code = install_release(V0_7)

    def run_released(site: Site, *arguments: str) -> str:
        variables = {**site.environment, **release.build_environment(code), "DMS_HOME": str(site.home)}
        command = [release.get_python(code), "-P", "-m", "dmsweb.cli", *arguments]
        done = subprocess.run(command, env=os.environ | variables, cwd=code, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    with (
        run_postgres(port=find_free_port(), tls=True) as url,
        running_site(
            ALONE | {"DATABASE_URL": url, "DMS_BROKER_LISTEN": f"127.0.0.1:{find_free_port()}"}, start=False
        ) as host,
        running_site(ALONE, start=False) as worker,
    ):
        run_released(host, "up", "--detach", "--port", "0")
        link = json.loads(run_released(host, "invite", "--worker", "--json"))["Link"]
        before = json.loads(
            run_released(worker, "worker", "--node", "two", "--join", link, "--detach", "--json")
        )
        for site in (worker, host):
            run_released(site, "down")
        assert '"redis://' in Path(worker.home, "secrets", "worker.json").read_text()

        host.up()
        assert worker.json("worker", "--detach")["did"] == before["did"]
        assert_runs_work_over_pinned_tls(host, worker, "two")
