"""Containers that release 0.4 has stopped or paused start with their files after the upgrade."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

from dmsweb.testbed import release
from tests.support.releases import V0_4, source_of
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import UP_TIMEOUT_S, running_site

pytestmark = [pytest.mark.ci, pytest.mark.timeout(900)]
SERVICE = {
    "image": "dms.local/base:1",
    "init": True,
    "command": ["sh", "-c", "echo started >> /starts; exec sleep 9999"],
    "restart": "always",
}


def run_release(site, source, *arguments):
    environment = os.environ | site.environment | {"DMS_HOME": str(site.home), "PYTHONPATH": str(source)}
    command = [sys.executable, "-P", "-m", "dmsweb.cli", *arguments]
    return subprocess.check_output(command, cwd=source, env=environment, text=True, timeout=UP_TIMEOUT_S)


def test_containers_of_release_0_4_start_with_their_files(tmp_path):
    require("docker")
    release.unpack(str(source_of(V0_4)), source := tmp_path / "release")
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
