"""A real JupyterLab, opened by a team: on this site, and on a joined one."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.e2e.browser import Visitor, open_window, wait_for_deployment_page
from tests.support.apps.editors import JUPYTERLAB
from tests.support.engine import connect_to_engine
from tests.support.live.notebook import open_notebook, sign_up
from tests.support.live.operations import onboard_when_free, shut_down
from tests.support.live.site_pair import sites as sites  # noqa: PLC0414 - a fixture
from tests.support.services import wait_for
from tests.support.site import Site

pytestmark = pytest.mark.timeout(900)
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
def image(sites: tuple[Site, Site]) -> Iterator[str]:
    """JupyterLab under the name that the template gives, offered to guests."""
    sites[1].cli("machines", "allow", "images", JUPYTERLAB.official)
    with closing(connect_to_engine()) as engine:
        engine.api.tag(JUPYTERLAB.build(), *JUPYTERLAB.official.split(":"), force=True)
        yield JUPYTERLAB.official
        engine.images.remove(JUPYTERLAB.official, force=True)


def deploy_on_joined_site(window: Visitor, team: str) -> str:
    """Deploy with the template, shared with a team, and return the id when it runs."""
    page = window.open("/")
    page.get_by_role("link", name="New deployment").click()
    page.get_by_role("link", name="JupyterLab").click()
    page.get_by_text("More options").click()
    page.get_by_label("Share with").select_option(team)
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("another owner's machine")
    page.get_by_role("checkbox", name="run my work").check()
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.locator("#deployment-head .page-title")).to_contain_text("Running", timeout=120_000)
    return wait_for_deployment_page(page)


def move_notebook(site: Site, deployment: str, target: Site, lab: Page, colleague: Page) -> None:
    """Write a file in `lab`, move the notebook, and find the file at the target and under the colleague's link."""
    name, link = f"before-{target.document['peer_id'][-8:]}.txt", colleague.url
    assert lab.evaluate(WRITE, name) == 201
    site.cli("move", "--yes", deployment, "--to", target.document["peer_id"], "--wait", timeout_s=400)
    assert [path.name for path in target.home.glob(f"work/volumes/*/*/{name}")] == [name]
    colleague.goto(link)
    for kept in ("out.txt", name):
        expect(colleague.locator(".jp-DirListing").get_by_text(kept)).to_be_visible(timeout=120_000)


def test_invited_users_share_one_notebook_and_their_link_follows_its_moves(
    sites: tuple[Site, Site], browser: Browser, image: str
) -> None:
    site, lender = sites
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
        made = deploy_on_joined_site(ada, "lab/notebooks")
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

        onboard_when_free(site)
        move_notebook(site, made, site, lab, same)
        wait_for(lambda: not list(lender.home.glob("work/volumes/*/*/before-*")), what="the deletion")
        move_notebook(site, made, lender, lab, same)
        expect(same.locator(".jp-DirListing").get_by_text("before-")).to_have_count(2)
    shut_down(site, made)
    site.cli("offboard", "--yes")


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
