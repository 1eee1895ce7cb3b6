"""A push to a private repository reaches the running service: through the command line, curl and the page."""

import json
import subprocess
from pathlib import Path

from playwright.sync_api import expect

from tests.e2e.browser import Visitor
from tests.support.git_server import run_git, serve_repositories
from tests.support.live.operations import (
    IMAGE,
    list_site_images,
    remove_all_work,
    wait_for_status,
)
from tests.support.require import require
from tests.support.services import wait_for

COMPOSE = "name: pushed\nservices:\n  web:\n    build: {address}\n    command: sleep 600\n    stop_grace_period: 1s\n"


def curl(address: str, *words: str) -> str:
    command = ["curl", "-sS", "--max-time", "10", "--noproxy", "*", "-X", "POST", "-w", " %{http_code}"]
    return subprocess.run([*command, *words, address], capture_output=True, text=True, check=True).stdout


def commit(folder: Path, text: str) -> None:
    (folder / "page").write_text(text)
    run_git(folder, "add", ".")
    run_git(folder, "commit", "-qm", text)


def test_a_push_builds_and_runs_the_new_commit(window: Visitor, tmp_path: Path) -> None:
    require("docker")
    site, folder = window.site, tmp_path / "app"
    run_git(tmp_path, "init", "-q", "-b", "main", "app")
    (folder / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY page /\n")
    commit(folder, "first")
    with serve_repositories(tmp_path, login="ada:s3cr3t") as url:
        (compose := tmp_path / "compose.yaml").write_text(COMPOSE.format(address=f"{url}/app/.git#main"))
        (token := tmp_path / "token").write_text("ada:s3cr3t\n")
        site.cli(
            "secrets", "set", "git." + url.removeprefix("http://").replace(":", "_"), "--file", str(token)
        )
        key = str(site.json("deploy", "-f", str(compose))["id"])
        wait_for_status(site, key, "Running")
        address = site.cli("hook", "new", "pushed", "--no-pull").stdout.strip()
        page = window.open(f"/deployments/{key}/settings/")
        expect(page.locator("#hook")).to_contain_text("Nobody has called it yet")

        assert curl(address, "-H", "X-GitHub-Event: ping").endswith(" 200")
        commit(folder, "second")
        push = f"payload={json.dumps({'ref': 'refs/heads/main'})}"
        assert curl(address, "-H", "X-GitHub-Event: push", "--data-urlencode", push).endswith(" 202")
        expect(page.locator("#hook")).to_contain_text("version 2", timeout=60_000)
        wait_for(
            lambda: site.cli("exec", key, "--", "cat", "/page", check=False).stdout == "second",
            what="the service of the new commit",
        )

        page.get_by_role("button", name="Renew", exact=True).click()
        page.get_by_role("button", name="Renew it").click()
        renewed = page.locator("#hook-address .secret code").inner_text()
        assert curl(address).endswith(" 404")
        assert curl(renewed, "-H", "X-GitHub-Event: ping").endswith(" 200")
        expect(page.locator("#hook-address")).to_contain_text(renewed)
    assert "GitHub: push of main" in site.cli("hook", "show", "pushed").stdout
    logs = "".join(file.read_text() for file in site.home.rglob("*.log"))
    assert "/hooks/(hidden)" in logs
    assert address.rpartition("/")[2] not in logs
    assert "s3cr3t" not in logs
    wait_for(lambda: len(list_site_images(site, "-web")) == 2, timeout_s=60, what="both images")
    remove_all_work(site)
