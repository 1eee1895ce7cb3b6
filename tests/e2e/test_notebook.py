"""A real JupyterLab from PyPI, opened by a team: on this site, and on a joined one."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, expect

from tests.e2e.browser import Visitor, open_window, wait_for_deployment_page
from tests.support.engine import connect_to_engine
from tests.support.live.notebook import open_notebook, sign_up
from tests.support.live.operations import onboard_when_free, shut_down
from tests.support.live.site_pair import sites as sites  # noqa: PLC0414 - a fixture
from tests.support.services import wait_for
from tests.support.site import Site
from workers.images.base_files import build_host_tools_layer, list_shared_libraries

pytestmark = [pytest.mark.xdist_group("open_elsewhere"), pytest.mark.timeout(900)]
# The image that the template names.
TAG = "quay.io/jupyter/scipy-notebook:2026-07-28"
DOCKERFILE = """FROM {base}
COPY packages /opt/packages
COPY start-notebook.py /usr/local/bin/
RUN mkdir -p /home/jovyan/work /root
WORKDIR /home/jovyan
ENV PYTHONPATH=/opt/packages HOME=/root JUPYTERLAB_DIR=/opt/packages/share/jupyter/lab
ENV JUPYTER_PATH=/opt/packages/share/jupyter
"""
START = """#!/bin/sh
exec python3 -m jupyterlab --ip=0.0.0.0 --no-browser --allow-root "$@"
"""
SAVED = (
    "() => fetch('/api/contents/Untitled.ipynb').then((answer) => answer.text())"
    ".then((text) => text.includes('from the cell'))"
)
WRITE = """(name) => fetch(`/api/contents/${name}`, {
    method: 'PUT',
    headers: {'X-XSRFToken': document.cookie.match(/_xsrf=([^;]*)/)[1]},
    body: JSON.stringify({type: 'file', format: 'text', content: name}),
}).then((answer) => answer.status)"""
CELL = "open('out.txt', 'w').write('from the cell'); print(6 * 7)"


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An image with this machine's Python and JupyterLab."""
    folder: Path = tmp_path_factory.mktemp("jupyter")
    packages = folder / "packages"
    install = [
        sys.executable,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--target",
        str(packages),
        "jupyterlab",
        "ipykernel",
    ]
    done = subprocess.run(install, capture_output=True, text=True, timeout=600)
    if done.returncode:
        pytest.skip(f"no package registry can be reached: {done.stderr[-300:]}")
    layer = build_host_tools_layer()
    assert layer is not None
    for library in list_shared_libraries(packages.rglob("*.so*")):
        if packages not in library.parents:
            layer.copy(library)
    engine = connect_to_engine()
    base = "dms-test/machine-of-tests"
    (folder / "Dockerfile").write_text(DOCKERFILE.format(base=f"{base}:1"))
    (folder / "start-notebook.py").write_text(START)
    (folder / "start-notebook.py").chmod(0o755)
    try:
        engine.api.import_image_from_data(layer.build_tar(), repository=base, tag="1")
        engine.images.build(path=str(folder), tag=TAG, rm=True, pull=False)
        yield TAG
    finally:
        for tag in (TAG, f"{base}:1"):
            engine.images.remove(tag, force=True)
        engine.close()


def deployed(window: Visitor, team: str, *, elsewhere: bool = False) -> str:
    """Deploy with the template, shared with a team, and return the id when it runs."""
    page = window.open("/")
    page.get_by_role("link", name="New deployment").click()
    page.get_by_role("link", name="JupyterLab").click()
    page.get_by_text("More options").click()
    page.get_by_label("Share with").select_option(team)
    page.get_by_role("button", name="Deploy", exact=True).click()
    if elsewhere:
        expect(page.get_by_role("alert")).to_contain_text("another owner's machine")
        page.get_by_role("checkbox", name="run my work").check()
        page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.locator("#deployment-head .page-title")).to_contain_text("Running", timeout=120_000)
    return wait_for_deployment_page(page)


@pytest.mark.parametrize("place", [pytest.param("here", marks=pytest.mark.soak), "on a joined site"])
def test_newly_invited_users_share_one_notebook(
    sites: tuple[Site, Site], browser: Browser, image: str, place: str
) -> None:
    site = sites[0] if place != "here" else sites[1]
    with (
        open_window(browser, site) as ada,
        open_window(browser, site) as bob,
        open_window(browser, site) as eve,
    ):
        pages = [
            sign_up(window, name, "deployer") for window, name in ((ada, "ada"), (bob, "bob"), (eve, "eve"))
        ]
        site.cli("team", "add", "lab")
        site.cli("team", "add", "lab/notebooks")
        for name, role in (("ada", "deployer"), ("bob", "viewer")):
            site.cli("team", "member", "lab", name, "member")
            site.cli("team", "member", "lab/notebooks", name, role)
        made = deployed(ada, "lab/notebooks", elsewhere=place != "here")
        lab = open_notebook(ada, made)
        lab.locator(".jp-LauncherCard[data-category='Notebook']").first.click()
        expect(lab.get_by_text("Python 3 (ipykernel) | Idle")).to_be_visible(timeout=120_000)
        lab.locator(".jp-Notebook .cm-content").first.click()
        lab.keyboard.insert_text(CELL)
        lab.keyboard.press("Shift+Enter")
        expect(lab.locator(".jp-OutputArea-output").first).to_have_text("42")
        lab.keyboard.press("Control+s")
        lab.wait_for_function(SAVED)
        files = ada.open(f"/deployments/{made}/files/here.main/?path=/home/jovyan/work")
        with files.expect_download() as download:
            files.get_by_role("link", name="Download out.txt").click()
        assert download.value.path().read_text() == "from the cell"

        same = open_notebook(bob, made)
        assert same.url.split("/lab")[0] == lab.url.split("/lab")[0]
        same.goto(f"{same.url.split('/lab')[0]}/lab/tree/Untitled.ipynb")
        expect(same.locator(".jp-Notebook")).to_be_visible()
        same.wait_for_function(SAVED)

        stranger = pages[2]
        for path in (f"/deployments/{made}/", f"/deployments/{made}/open/here.main/8888/"):
            assert stranger.goto(f"{site.url}{path}").status == 404  # type: ignore[union-attr]
        stranger.goto(lab.url)
        expect(stranger.get_by_role("heading")).to_have_text("Not found")
    shut_down(site, made)


def test_the_first_hour_needs_no_command_and_twelve_clicks(
    sites: tuple[Site, Site], browser: Browser, image: str
) -> None:
    """Somebody accepts an invitation, opens a notebook, shares it with a colleague, and stops it."""
    site = sites[1]
    clicks: list[str] = []

    def click(place: Locator) -> None:
        clicks.append(str(place))
        place.click()

    site.cli("people", "add", "joe", "--role", "viewer")
    with open_window(browser, site) as mia:
        page = mia.page
        page.goto(site.json("people", "invite", "--role", "deployer")["link"])
        page.get_by_label("Name").fill("mia")
        page.get_by_label("Password").fill("the first hour without YAML")
        click(page.get_by_role("button", name="Create my account"))
        click(page.get_by_role("link", name="New deployment").first)
        click(page.get_by_role("link", name="JupyterLab"))
        click(page.get_by_role("button", name="Deploy", exact=True))
        head = page.locator("#deployment-head")
        with mia.context.expect_page(timeout=120_000) as found:
            click(head.get_by_role("link", name="Open"))
        expect(found.value.get_by_text("Notebook", exact=True).first).to_be_visible(timeout=120_000)
        click(head.get_by_role("button", name="Share"))
        page.get_by_label("Person or team").fill("joe")
        click(page.get_by_role("radio", name="use it"))
        click(page.get_by_role("button", name="Share it"))
        expect(head).to_contain_text("shared with joe")
        click(head.get_by_role("button", name="Stop", exact=True))
        click(page.get_by_role("button", name="Stop it"))
        expect(head.locator(".page-title")).to_contain_text("Stopped", timeout=120_000)
    assert len(clicks) <= 12


def test_a_notebook_moves_to_another_site_and_back_and_its_colleagues_link_still_opens_it(
    sites: tuple[Site, Site], browser: Browser, image: str
) -> None:
    other, site = sites
    onboard_when_free(other)
    try:
        with open_window(browser, site) as uma, open_window(browser, site) as val:
            site.cli("team", "add", "moving")
            site.cli("team", "add", "moving/notebooks")
            for window, name in ((uma, "uma"), (val, "val")):
                sign_up(window, name, "deployer")
                site.cli("team", "member", "moving", name, "member")
                site.cli("team", "member", "moving/notebooks", name, "deployer")
            made = deployed(uma, "moving/notebooks")
            lab = open_notebook(val, made)
            token = site.ask("/dms/token/new", User="uma", Name="test")["Token"]
            site.cli(
                "accept-site", site.read("/peers/")["items"][0]["did"], "--url", site.url, "--token", token
            )
            link, written = lab.url, list[str]()
            for target in (other, site):
                written.append(f"before-{len(written)}.txt")
                assert lab.evaluate(WRITE, written[-1]) == 201
                site.cli("move", "--yes", made, "--to", target.document["peer_id"], "--wait", timeout_s=400)
                assert [path.name for path in target.home.glob(f"work/volumes/*/*/{written[-1]}")] == written[
                    -1:
                ]
                lab.goto(link)
                for name in written:
                    expect(lab.locator(".jp-DirListing").get_by_text(name)).to_be_visible(timeout=120_000)
            wait_for(lambda: not list(other.home.glob("work/volumes/*/*/before-*")), what="the deletion")
        shut_down(site, made)
    finally:
        other.cli("offboard", "--yes", check=False)
