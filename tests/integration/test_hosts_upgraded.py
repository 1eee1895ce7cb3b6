"""A home of an earlier release becomes the first of three hosts, and its machine is then removed for good."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack

import httpx
import pytest

from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.testbed import release
from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.live.operations import IMAGE, onboard_when_free
from tests.support.live.storage_task import run_printing_task
from tests.support.releases import V0_3, V0_4, get_release_source
from tests.support.require import ROOT, require
from tests.support.services import find_free_port, run_postgres, wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(900)
ALONE = {"DMS_P2P": "off"}
SERVICE = f"""services:
  web: {{image: {IMAGE}, command: [sleep, "9999"], cpus: 0.1, mem_limit: 64m, stop_grace_period: 1s}}
"""


def start_released(site, commit, code, port):
    release.unpack(str(get_release_source(commit)), code)
    environment = {**os.environ, **ALONE, **release.build_environment(code)}
    through = ("env", "--chdir", str(code))
    started = control.start(
        Home(site.home),
        "127.0.0.1",
        port,
        detach=True,
        through=through,
        environment=environment,
        python=release.get_python(code),
    )
    assert any("ready" in report for report in started.iter_reports(120))


# Release 0.3 is the harder case, because it knew neither hosts nor a shared storage.
@pytest.mark.parametrize("commit", [V0_3, pytest.param(V0_4, marks=pytest.mark.soak)])
def test_tokens_secrets_hooks_uploads_and_logs_outlive_the_first_machine(commit, tmp_path):
    for name in ("docker", "assets", "chromium"):
        require(name)
    for folder in ("pages", "storage"):
        (tmp_path / folder).mkdir()
    (tmp_path / "pages" / "index").write_text("uploaded\n")
    (tmp_path / "compose.yaml").write_text(SERVICE)
    with ExitStack() as stack:
        database = stack.enter_context(run_postgres(port=find_free_port()))
        first, two, three = (stack.enter_context(running_site(ALONE, start=False)) for _ in range(3))
        start_released(first, commit, tmp_path / "release", port := find_free_port())
        onboard_when_free(first)
        did, token = first.document["did"], first.token
        first.json("secrets", "set", "word", stdin="kept")  # without --json, the command needs a newer site
        run_printing_task(first, tmp_path, "old", "/in/index", '{path: /in, bundle: "${folder:pages}"}')
        (bundle,) = (path.name for path in first.home.glob("work/volumes/*/.files/bundles/*"))
        first.cli("deploy", "-f", str(tmp_path / "compose.yaml"), "--name", "shop", "--wait")
        hook = first.cli("hook", "new", "shop").stdout.strip()
        first.cli("down")

        first.environment = ALONE | {
            "DATABASE_URL": database,
            "DMS_BROKER_LISTEN": f"127.0.0.1:{find_free_port()}",
        }
        environment = {**os.environ, **first.environment, "DMS_HOME": str(first.home)}
        subprocess.run([sys.executable, "manage.py", "move_database"], cwd=ROOT, env=environment, check=True)
        first.up("--port", str(port))
        first.cli("site", "storage", str(tmp_path / "storage"))
        for name, host in (("two", two), ("three", three)):
            host.cli("worker", "--detach", "--node", name, "--join", first.json("invite", "--host")["Link"])
        assert httpx.post(hook, trust_env=False).is_success
        first.cli("stop", "shop", "--wait")

        name = next(host["Name"] for host in two.json("machines", "hosts")["Hosts"] if host["Leads"])
        os.kill(first.document["pid"], signal.SIGKILL)
        shutil.rmtree(first.home, ignore_errors=True)
        leader = wait_for(
            lambda: next(
                (host for host in (two, three) if host.document["leads"] and host.document["ready"]), None
            ),
            timeout_s=120,
            what="another leader",
        )
        wait_for(
            lambda: leader.cli("worker", "end", "--node", name, "--yes", check=False).returncode == 0,
            timeout_s=60,
        )

        as_before = ("--url", f"http://127.0.0.1:{port}", "--token", token)
        assert [host["Name"] for host in leader.json("machines", "hosts", *as_before)["Hosts"]] == [
            "three",
            "two",
        ]
        assert did in leader.cli("peers", "self").stdout
        assert "uploaded" in leader.cli("logs", "old", *as_before).stdout
        assert httpx.post(hook, trust_env=False).is_success
        # The other host gets upload and secret from the leader, sealed for its own key.
        follower = "three" if leader is two else "two"
        onboard_when_free(leader, "--node", follower)
        assert "uploaded" in run_printing_task(
            leader, tmp_path, "new", "/in/index", f"{{path: /in, bundle: {bundle!r}}}"
        )
        leader.cli("run", "-e", "WORD=${secret:word}", IMAGE, "sh", "-c", 'test "$WORD" = kept')
        with run_chromium() as browser, open_window(browser, leader) as window:
            log_in(window)
            page = window.open("/nodes/")
            assert "own disk of the leader" in page.locator("#hosts").inner_text()
            assert page.locator("#no-worker").inner_text() == ""
            assert window.violations() == []
            if folder := os.environ.get("DMS_PICTURES"):
                for width in (1440, 390):
                    page.set_viewport_size({"width": width, "height": 900})
                    page.screenshot(path=f"{folder}/hosts-{width}.png", full_page=True)
