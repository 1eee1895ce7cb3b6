"""A compose file gets the socket of the node's engine, here one of the test's own, once the owner has allowed it."""

import shlex
import tempfile
from pathlib import Path

import docker
import pytest

from tests.support.live.allocations import read_log
from tests.support.own_engine import run_own_engine
from tests.support.site import running_site
from workers.images import base

FILE = """
x-probe: &probe
  image: dms.local/base:1
  command: [sh, -c, "stat -L -c '%F %i' /var/run/docker.sock; exec sleep 600"]
  init: true
services:
  mounts: {<<: *probe, volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "FOLDER:/data"]}
  asks: {<<: *probe, use_api_socket: true}
"""


@pytest.mark.timeout(400)
def test_engine_socket_is_refused_until_allowed_and_again_after_withdrawal(tmp_path):
    file = tmp_path / "compose.yaml"
    file.write_text(FILE.replace("FOLDER", str(tmp_path / "data")))
    with (
        run_own_engine(Path(tempfile.mkdtemp(prefix="dms-engine-"))) as engine,
        running_site({"DOCKER_HOST": engine.address}) as site,
    ):
        with docker.APIClient(engine.address, version="auto") as client:
            base.ensure_base_image(client, timeout_s=120)
        site.cli("onboard")
        refused = site.cli("deploy", "-f", str(file), "--wait", check=False)
        assert refused.returncode == 1
        assert "gives the whole machine away" in refused.stderr
        command = shlex.split(refused.stderr.rpartition("to run: ./dms ")[2])
        site.cli(*command)
        key = site.json("deploy", "-f", str(file), "--wait")["id"]
        wanted = f"socket {Path(engine.address.removeprefix('unix://')).stat().st_ino}"
        shown = site.json("show", key)
        assert [read_log(site, shown, name).strip() for name in ("mounts", "asks")] == [wanted] * 2
        site.cli("allow", "docker_socket", "--withdraw")
        assert site.json("show", key)["status"] == "Running"
        site.cli("stop", key, "--wait")
        again = site.cli("start", key, "--wait", check=False)
        assert again.returncode == 1
        assert "./dms machines allow docker_socket" in again.stderr
