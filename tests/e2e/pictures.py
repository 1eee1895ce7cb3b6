"""Makes the pictures of the manual, from real sites on this machine.

.venv/bin/python -m tests.e2e.pictures [FOLDER]

job.png is the top of one that `week/test_training.py` saves in the folder DMS_PICTURES.
The wheel contains them, so reduce new ones to 256 colours, for example with pngquant.
"""

import re
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from playwright.sync_api import Browser, expect

from dmsweb.client import Client
from tests.e2e.browser import Visitor, log_in, open_window, run_chromium, unfold_form
from tests.support.home import HOME
from tests.support.live import sweep
from tests.support.live.operations import remove_all_work
from tests.support.live.result_copies import IMAGE
from tests.support.require import ROOT
from tests.support.services import wait_for
from tests.support.site import Site, running_site

FOLDER = ROOT / "docs" / "pictures"
PASSWORD = "a picture for everybody"
# Nothing leaves this machine, and each site may offer a small part of it.
SETTINGS = {"DMS_P2P": "off", "DMS_ONBOARD_MIN_PERCENT": "1", "DMS_ALLOCATION_SAMPLE_S": "2"}
# The page Join shall describe the firewall. Without an engine, this site can load no rules into the machine.
DESK = {"DMS_FIREWALL": "on", "DOCKER_HOST": "unix:///nonexistent/docker.sock"}
COMMAND = "sh -c 'echo The results are on port 8080; echo 42 > index.html; httpd -f -v -p 8080'"


TRAINING = """\
metadata: {name: training}
allocations:
  main:
    type: service
    executor: docker
    resources: {cpu: {cores: 0.25}, ram: {size: 256MiB}, disk: {size: 64MiB}}
    execution:
      type: docker
      image: dms.local/base:1
      cmd: [sh, -c, "weights=$(yes 42 | head -c 40000000); while sleep 0.02; do :; done"]
nodes:
  here: {allocations: [main]}
"""


def main(folder: Path) -> None:
    """Make all pictures."""
    assert HOME
    folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        lab, own = (stack.enter_context(running_site(SETTINGS | more, start=False)) for more in ({}, DESK))
        lab.up("--port", "0", "--name", "physics-lab")
        own.up("--port", "0", "--name", "kims-desk")
        # Containers outlive their site.
        stack.callback(remove_all_work, lab)
        browser = stack.enter_context(run_chromium())
        admin = stack.enter_context(open_window(browser, lab))
        log_in(admin)
        link = run_a_machine(admin, folder)
        work_on_it(browser, lab, link, folder)
        join_with_a_machine(browser, admin, own, folder)
        lab.cli("deploy", "-f", "-", "--wait", stdin=TRAINING)
        wait_for(lambda: used(admin), timeout_s=30, what="a sample", every_s=1)
        keep(admin, folder, "usage")
        compare_runs(admin, lab, folder)


def compare_runs(admin: Visitor, lab: Site, folder: Path) -> None:
    """Run the sweep of the comparison's test to its end, and show its curves."""
    with TemporaryDirectory() as project, Client(home=lab.home) as client:
        # The script waits for that file after half of its steps.
        Path(project, "train.sh").write_text(f"touch /tmp/finish{sweep.TRAINING}")
        grid = {"LR": sweep.RATES}
        array = client.run(
            IMAGE, ["sh", "train.sh"], grid=grid, name="rates", upload=project, results="out", cpu=0.2
        )
        array.wait()
    page = admin.open(f"/deployments/compare/?run={array.id}")
    expect(page.get_by_role("region", name="Best run")).to_contain_text("0.807", timeout=60_000)
    expect(page.locator(".comparison-notes")).to_have_count(0, timeout=60_000)
    expect(page.get_by_role("img", name="val_accuracy of 4 runs by step").locator("canvas")).to_be_visible()
    keep(admin, folder, "compare")


def used(admin: Visitor) -> bool:
    """Open the page of usage. Return whether it has a sample of the training, which uses more than a MiB."""
    row = admin.open("/usage/").get_by_role("row", name="admin").inner_text()
    return row.count("MiB") > 1


def keep(window: Visitor, folder: Path, name: str) -> None:
    """Save what the window shows, from the top of the page."""
    window.page.wait_for_load_state("networkidle")
    window.page.evaluate("scrollTo(0, 0)")
    window.page.screenshot(path=folder / f"{name}.png")


def run_a_machine(admin: Visitor, folder: Path) -> str:
    """Offer the lab's machine and invite somebody. Return the invitation."""
    page = admin.page
    offer = page.get_by_role("button", name="Set up", exact=True)
    wait_for(lambda: admin.open("/welcome/") and offer.count(), what="the machine's hardware", every_s=1)
    for label, amount in (("CPU", "1.5"), ("Memory", "4"), ("Disk", "10")):
        page.get_by_label(label, exact=True).fill(amount)
    keep(admin, folder, "onboard")
    offer.click()
    page.get_by_role("link", name="Invite people").click()
    page.get_by_label("Suggested name").fill("kim")
    page.get_by_role("button", name="Create a link").click()
    link = page.locator("#invitation-link").inner_text()
    keep(admin, folder, "invite")
    admin.open("/settings/")
    keep(admin, folder, "settings")
    return link


def work_on_it(browser: Browser, lab: Site, link: str, folder: Path) -> None:
    """Accept the invitation and deploy."""
    with open_window(browser, lab) as kim:
        page = kim.page
        page.goto(link)
        page.get_by_label("Name").fill("kim")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Create my account").click()
        page.wait_for_selector(".avatar-button")
        kim.open("/deployments/new/")
        page.get_by_label("Name", exact=True).fill("results")
        page.get_by_label("Command", exact=True).fill(COMMAND)
        page.get_by_label("Image", exact=True).fill("dms.local/base:1")
        page.get_by_label("Port to open").fill("8080")
        expect(page.locator("#command")).to_contain_text("8080")
        expect(page.locator("#summary-fit")).to_contain_text("Fits now")
        keep(kim, folder, "deploy")
        page.get_by_role("button", name="Deploy", exact=True).click()
        expect(page.locator("#deployment-head")).to_contain_text("Running")
        expect(page.locator("#log-text")).to_contain_text("The results")
        expect(page.get_by_role("link", name=re.compile("^Open")).first).to_be_visible()
        keep(kim, folder, "running")


def join_with_a_machine(browser: Browser, admin: Visitor, own: Site, folder: Path) -> None:
    """Join the lab from a site of one's own."""
    page = admin.open("/peers/")
    unfold_form(page, "Invite a site")
    page.get_by_label("Name of the other site").fill("kims-desk")
    page.get_by_role("radio", name="Off").check()  # this test has no namespace for an endpoint
    page.get_by_role("button", name="Create a link").click()
    link = page.locator("#invitation-link").inner_text()
    with open_window(browser, own) as kim:
        log_in(kim)
        page = kim.open("/peers/")
        unfold_form(page, "Join a site")
        page.get_by_label("Invitation link").fill(link)
        page.get_by_role("button", name="Show the invitation").click()
        join = page.get_by_role("button", name="Join", exact=True)
        expect(join).to_be_visible()
        keep(kim, folder, "join")
        join.click()
        expect(page.get_by_role("link", name="Deploy here, on physics-lab")).to_be_visible()
        keep(kim, folder, "pool")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else FOLDER)
