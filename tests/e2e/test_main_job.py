"""`dms demo` starts a site and runs the example, or says why it cannot."""

import json
import os
from pathlib import Path

from tests.support.require import require
from tests.support.site import Site, running_site
from workers.docker.engine import INSTALL_HINT


def is_supervisor_alive(site: Site) -> bool:
    try:
        os.kill(int((site.home / "run" / "supervisor.pid").read_text()), 0)
    except OSError, ValueError:
        return False
    return True


def test_demo_starts_a_site_and_runs_the_example_in_a_sandbox_without_docker(tmp_path: Path) -> None:
    require("bwrap")
    elsewhere = {"DMS_URL": "http://127.0.0.1:9", "DMS_TOKEN": "x"}
    environment = elsewhere | {"DOCKER_HOST": f"unix://{tmp_path}/nothing.sock"}
    with running_site(environment, start=False, migrated=True) as fresh:
        done = fresh.cli("demo", "--once", "--json", timeout_s=300)
        assert f"ignoring DMS_URL ({elsewhere['DMS_URL']})" in done.stderr
        answer = json.loads(done.stdout)
        assert (answer["status"], answer["executor"]) == ("Completed", "process")
        assert INSTALL_HINT not in done.stderr
        assert "hello" in answer["log"].lower()
        assert answer["submit_to_running_s"] > 0
        assert not is_supervisor_alive(fresh)


def test_a_demo_that_cannot_be_placed_says_why(site: Site) -> None:
    require("docker")
    site.cli("preferences", "--set", 'executors=["process"]')
    try:
        done = site.cli("demo", check=False, timeout_s=300)
    finally:
        site.cli("preferences", "--clear")
    assert done.returncode == 1
    for said in ("the example is Failed", "no machine fits", "docker", "what to do"):
        assert said in done.stdout, done.stdout
