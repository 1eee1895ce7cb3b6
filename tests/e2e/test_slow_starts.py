"""A job on a lender starts although its upload and its pull take longer than its deadline, unless they stand still."""

import io
import os
import secrets
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

import docker
import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.integration.docker_registry import run_registry, run_relay
from tests.support.engine import make_busybox_tar
from tests.support.pseudo_terminal import TerminalProcess
from tests.support.require import ROOT, require
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(600)
MIB = 1 << 20
DEADLINE = ("--deadline", "15")


@dataclass(frozen=True)
class Pool:
    """Two sites, and an image of 8 MiB behind a line that is slow, and behind one that stops."""

    owner: Site
    lender: Site
    slow_image: str
    stuck_image: str


def push_runnable_image(engine: docker.DockerClient, repository: str) -> None:
    archive = io.BytesIO(make_busybox_tar())
    with tarfile.open(fileobj=archive, mode="a") as tar:
        noise = tarfile.TarInfo("noise")
        noise.size = 7 * MIB
        tar.addfile(noise, io.BytesIO(secrets.token_bytes(noise.size)))
    engine.api.import_image_from_data(archive.getvalue(), repository=repository, tag="1")
    assert "error" not in engine.api.push(repository, "1")
    engine.images.remove(f"{repository}:1")


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pool]:
    require("docker")
    with ExitStack() as stack:
        engine = stack.enter_context(closing(docker.from_env()))
        registry = stack.enter_context(run_registry(tmp_path_factory.mktemp("registry")))
        slow = stack.enter_context(run_relay(registry.port, MIB // 4))
        stuck = stack.enter_context(run_relay(registry.port, most_bytes=2 * MIB))
        for name in ("slow", "stuck"):
            push_runnable_image(engine, f"{registry.host}/{name}")
        with (
            running_site({"DMS_GUEST_REGISTRIES": f"{slow.host},{stuck.host}"}) as lender,
            running_site() as owner,
        ):
            lender.cli("machines", "onboard")
            lender.cli("machines", "preferences", "--set", "guest_mbits=4")
            owner.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
            yield Pool(owner, lender, f"{slow.host}/slow:1", f"{stuck.host}/stuck:1")
        with suppress(docker.errors.ImageNotFound):
            engine.images.remove(f"{slow.host}/slow:1", force=True)


def test_slow_upload_and_pull_show_their_progress_and_start_the_job(pool: Pool, tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(secrets.token_bytes(12 * MIB))  # 25 s, and the image takes 30 s
    options = ("--yes", "--name", "slow", *DEADLINE, "--upload", str(tmp_path))
    command = [str(ROOT / "dms"), "run", *options, pool.slow_image, "wc", "-c", "data"]
    with (
        run_chromium() as browser,
        open_window(browser, pool.owner) as window,
        closing(TerminalProcess(command, {**os.environ, "DMS_HOME": str(pool.owner.home)})) as terminal,
    ):
        log_in(window)
        terminal.until("fetching files: 6 of 12 MiB")
        terminal.until("MiB downloaded")
        page = window.open(f"/deployments/{pool.owner.json('show', 'slow')['id']}/")
        expect(page.locator("main")).to_contain_text("MiB downloaded")
        terminal.until(f"{12 * MIB} data")
        assert terminal.ended() == 0


def test_pull_that_stands_still_fails_with_that_reason(pool: Pool) -> None:
    done = pool.owner.cli("run", "--yes", *DEADLINE, pool.stuck_image, "true", check=False)
    assert done.returncode and "MiB downloaded; no progress for 15 s" in done.stderr
