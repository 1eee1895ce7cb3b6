"""Containers of release 0.4 outlast the upgrade: running ones continue, and others start with their files."""

import json
from datetime import UTC, datetime, timedelta

import pytest
import redis

from dmsweb.celery import app
from tests.support.live.earlier_release import run_release
from tests.support.releases import V0_4, install_release
from tests.support.require import require
from tests.support.services import run_redis, wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(900)
SERVICE = {
    "image": "dms.local/base:1",
    "init": True,
    "command": ["sh", "-c", "echo started >> /starts; exec sleep 9999"],
    "restart": "always",
}
# Release 0.4 runs this while its worker is down. It prints the names of its tasks.
QUEUE_MESSAGES = """
from deployments.models import Deployment
from node.actors.invocation import invoke
from dmsweb.celery import app

leaving = Deployment.objects.get(name="leaving")
invoke(identity=leaving.owner, path="/dms/node/deployment/shutdown", payload={"ID": leaving.pk}, source="web")
app.loader.import_default_modules()
print(*app.tasks)
"""


def test_containers_of_release_0_4_start_with_their_files(tmp_path):
    require("docker")
    source = install_release(V0_4)
    later = datetime.now(UTC) + timedelta(hours=6)
    projects = {
        "closed": {"hours": f"{later:%H}:00-{later:%H}:30", "time_zone": "UTC"},
        "asleep": {"sleep_after": "20s"},
        "stopped": {},
    }
    with running_site(start=False) as site:
        assert run_release(site, source, "--version").strip() == "0.4.0"
        run_release(site, source, "up", "--detach", "--port", "0")
        run_release(site, source, "onboard")
        for name, options in projects.items():
            file = tmp_path / "compose.yaml"
            file.write_text(json.dumps({"name": name, "x-dms": options, "services": {"main": SERVICE}}))
            run_release(site, source, "deploy", "-f", str(file), "--wait")
        run_release(site, source, "stop", "stopped")

        def all_are_down():
            return {row["status"] for row in site.read("/deployments/")["items"]} == {"Completed"}

        wait_for(all_are_down, timeout_s=300, every_s=2, what="sleep and the end of the hours")
        run_release(site, source, "down")

        site.up()
        pruned = site.ask("/dms/node/deployment/prune", All=True, DryRun=True)
        assert list(pruned["Names"].values()) == ["stopped"]
        for name in projects:
            if name != "asleep":
                site.cli("start", name, "--wait")
            wait_for(
                lambda name=name: site.cli("exec", name, "--", "cat", "/starts").stdout == "started\n" * 2,
                what=f"both starts in the container of {name}",
            )
            site.cli("delete", name, "--stop")


def count_queued_messages(broker):
    return sum(broker.llen(queue) for queue in broker.scan_iter(_type="list"))


def test_running_work_and_queued_messages_of_release_0_4_outlast_the_upgrade(tmp_path):
    require("docker")
    source = install_release(V0_4)
    with (
        run_redis(tmp_path) as url,
        redis.Redis.from_url(url) as broker,
        running_site({"REDIS_URL": url}, start=False) as site,
    ):
        run_release(site, source, "up", "--detach", "--port", "0")
        run_release(site, source, "onboard")
        for name in ("staying", "leaving"):
            file = tmp_path / f"{name}.yaml"
            file.write_text(json.dumps({"name": name, "services": {"main": SERVICE | {"ports": ["80"]}}}))
            run_release(site, source, "deploy", "-f", str(file), "--wait")
        run_release(site, source, "exec", "staying", "--", "sh", "-c", "echo marked >> /starts")
        run_release(site, source, "down")
        output = run_release(site, source, "shell", "-c", QUEUE_MESSAGES, module="manage")
        app.loader.import_default_modules()
        assert set(output.splitlines()[-1].split()) <= app.tasks.keys()
        assert count_queued_messages(broker)

        site.up()
        wait_for(lambda: not count_queued_messages(broker), what="the end of the queue")
        wait_for(lambda: site.read("/deployments/leaving/")["outcome"] == "stopped", what="the queued stop")
        site.cli("apply", "-f", str(tmp_path / "staying.yaml"), "--wait")
        assert site.cli("exec", "staying", "--", "cat", "/starts").stdout == "started\nmarked\n"
        site.cli("delete", "staying", "--stop")
        assert "Traceback" not in site.log("worker")
