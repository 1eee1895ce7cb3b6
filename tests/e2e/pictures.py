"""Makes the pictures of the README and the tours, from real sites on this machine.

.venv/bin/python -m tests.e2e.pictures [FOLDER]

The wheel contains them, so reduce new ones to 256 colours, for example with pngquant.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from playwright.sync_api import Browser, expect

from tests.e2e.browser import Visitor, log_in, open_window, run_chromium, unfold_form
from tests.support.gpus.machines import GAMING_PC, MACHINES
from tests.support.gpus.simulation import Simulation
from tests.support.home import HOME
from tests.support.live.operations import remove_all_work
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

# The pool of the README: each site's simulated GPUs, and the size of the task that runs there.
POOL = {
    "physics-lab": (MACHINES["two unlike cards"], "--gpu L40S --cpu 0.5 --ram 2GiB"),
    "compute-centre": (MACHINES["eight-card server"], "--gpu A100:5 --cpu 0.5 --ram 6GiB"),
    "gaming-pc": (GAMING_PC, "--gpu 4090:1 --cpu 0.75 --ram 4GiB"),
}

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
    with run_busy_pool() as lab, run_chromium() as browser, open_window(browser, lab) as admin:
        log_in(admin)
        photograph_pool(admin, folder)


@contextmanager
def run_busy_pool() -> Iterator[Site]:
    """Run the sites of `POOL`, and yield the first, which has a task on each of them."""
    with ExitStack() as stack:
        drivers = Path(stack.enter_context(TemporaryDirectory()))
        sites = []
        for name, (machine, _) in POOL.items():
            simulation = Simulation(drivers / name, machine)
            simulation.write_library_cache()
            sites.append(
                stack.enter_context(
                    running_site(SETTINGS | simulation.environment, start=False, migrated=True)
                )
            )
            start_and_offer(sites[-1], name)
        lab, *lenders = sites
        for site in reversed(sites):
            stack.callback(remove_all_work, site)
        lenders[0].cli("capability", "--price", "1.20 EUR per GPU")
        for lender in lenders:
            lab.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        for _, size in POOL.values():
            lab.cli("run", "--detach", "--yes", *size.split(), "dms.local/base:1", "sleep", "900")
        wait_for(
            lambda: {row["status"] for row in lab.read("/deployments/")["items"]} == {"Running"},
            what="the tasks",
            timeout_s=120,
            every_s=2,
        )
        yield lab


def start_and_offer(site: Site, name: str) -> None:
    """Start a site, and offer its machine with its GPUs."""
    site.up("--port", "0", "--name", name)
    site.cli("machines", "onboard", "--cpu", "1.75", "--ram", "8", "--disk", "5")


def photograph_pool(admin: Visitor, folder: Path) -> None:
    """Save the page Machines, once the lenders have reported the tasks."""
    wait_for(
        lambda: admin.open("/nodes/?ask").get_by_text("3 of 8 free").count(),
        what="the figures",
        timeout_s=60,
        every_s=2,
    )
    admin.page.set_viewport_size({"width": 1440, "height": 920})
    keep(admin, folder, "pool-in-use")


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
        keep(kim, folder, "invited")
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
    """Join the lab from a site of one's own, and run something there."""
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
        ensemble = str(ROOT / "examples" / "hello.yaml")
        done = own.json("deploy", "-f", ensemble, "--wait", check=False)
        kim.open(f"/deployments/{done['id']}/")
        expect(page.locator("#deployment-head")).to_contain_text("Finished")
        expect(page.locator("#log-text")).to_contain_text("hello", ignore_case=True)
        keep(kim, folder, "joined")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else FOLDER)
