"""The README's stock commands, typed in a clean checkout with a new virtual environment."""

import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import TIMEOUT_MS, Visitor, open_window, run_chromium
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.plain_django_site import PASSWORD, DjangoCommands, stop_afterwards
from tests.support.pseudo_terminal import TerminalProcess
from tests.support.require import ROOT, require
from tests.support.services import find_free_port, wait_for

pytestmark = pytest.mark.timeout(900)
LINES = (
    "pip install -r requirements.txt",
    "python manage.py migrate && python manage.py createsuperuser",
    "python manage.py runserver",
    "celery -A dmsweb worker --beat",
)
INSTALL, SET_UP, WEB, WORKER = LINES
STARTING = ("workers.tasks.orchestrate.advance", "workers.tasks.execute.sync")


@pytest.fixture
def stock(tmp_path) -> Iterator[DjangoCommands]:
    """A copy of the files that Git knows, and an empty environment."""
    require("docker")
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (tmp_path / "checkout" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, tmp_path / "checkout" / name)
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    # Another program may have port 8000. An empty DMS_P2P is the default.
    settings = {"DMS_PORT": str(find_free_port()), "DMS_P2P": ""}
    python = str(tmp_path / "venv" / "bin" / "python")
    with stop_afterwards(DjangoCommands(tmp_path / "home", settings, python, tmp_path / "checkout")) as made:
        yield made


def set_up(stock: DjangoCommands) -> None:
    installing = stock.start(INSTALL)
    assert installing.wait() == 0, stock.output(installing)
    terminal = TerminalProcess(["sh", "-c", f"cd {stock.checkout} && {SET_UP}"], stock.environment)
    terminal.until("The site is complete")
    answers = (("Username", "admin"), ("Email", ""), ("Password:", PASSWORD), ("(again):", PASSWORD))
    for question, answer in answers:
        terminal.until(question)
        terminal.type(f"{answer}\n")
    terminal.until("Superuser created successfully")
    assert terminal.ended() == 0


def onboard(page: Page) -> None:
    for label, amount in (("CPU", "1"), ("Memory", "4"), ("Disk", "10")):
        page.get_by_label(label, exact=True).fill(amount)
    page.get_by_role("button", name="Offer this machine").click()
    expect(page.get_by_text("now offers these resources")).to_be_visible()


def run_example(page: Page, state: str, worker: subprocess.Popen[bytes]) -> None:
    """Deploy the example from the page of a new deployment, and see it complete without a reload."""
    page.get_by_role("button", name="Edit as text").click()
    page.locator("#source").fill((ROOT / "examples" / "hello.yaml").read_text())
    expect(page.locator("#verdict")).to_have_text("valid")
    worker.send_signal(signal.SIGSTOP)  # or the example could end before its page has loaded
    page.get_by_role("button", name="Deploy", exact=True).click()
    page.wait_for_selector(state)
    page.evaluate("window.stayed = true")
    expect(page.locator(state)).not_to_contain_text("Finished")
    worker.send_signal(signal.SIGCONT)
    expect(page.locator(state)).to_contain_text("Finished", timeout=4 * TIMEOUT_MS)
    expect(page.locator("#log-text")).to_contain_text("hello from")
    assert page.evaluate("window.stayed")


def use_terminal(window: Visitor) -> None:
    service = deploy(window.site, make_ensemble("sleep 600"))
    wait_for_status(window.site, service, "Running")
    page = window.open(f"/deployments/{service}/terminal/here.one/")
    expect(page.locator("#terminal-state")).to_have_text("connected")
    page.keyboard.type("echo answer-$((6*7))\n")
    expect(page.locator(".xterm-rows")).to_contain_text("answer-42")
    assert window.site.cli("exec", service, "--", "echo", "inside").stdout == "inside\n"
    shut_down(window.site, service)


def test_readme_contains_the_tested_commands() -> None:
    text = (ROOT / "README.md").read_text()
    assert [line for line in LINES if line not in text] == []


def test_four_stock_commands_run_the_example_in_dashboard_and_admin(stock: DjangoCommands) -> None:
    set_up(stock)
    stock.says(stock.start(WEB), "startup complete")
    wait_for(lambda: stock.site.document["url"], what="the address")
    with run_chromium() as browser, open_window(browser, stock.site) as window:
        page = window.open("/")
        page.get_by_label("Name", exact=True).fill("admin")
        page.get_by_label("Password", exact=True).fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        expect(page.locator("#no-worker")).to_contain_text(WORKER)
        expect(page.locator(".bar")).to_have_css("display", "flex")

        worker = stock.start(WORKER)
        # Flower is a tool of the tests, so it comes from their environment.
        flower = f"http://127.0.0.1:{find_free_port()}"
        stock.settings["FLOWER_UNAUTHENTICATED_API"] = "true"
        options = f"--address=127.0.0.1 --port={flower.rpartition(':')[2]}"
        stock.start(f"{sys.executable} -m celery -A dmsweb flower {options}")
        expect(page.locator("#no-worker")).to_be_empty(timeout=4 * TIMEOUT_MS)
        stock.says(worker, " ready.")  # until then it looks for other workers, and hears no ping
        stock.says(stock.start("celery -A dmsweb inspect ping --timeout 5"), "pong")
        wait_for(lambda: tasks_of(flower), what="Flower's first task")

        window.open("/").get_by_role("link", name="Offer this machine").click()
        onboard(page)
        run_example(window.open("/deployments/new/"), "#deployment-head .page-title", worker)
        wait_for(lambda: set(STARTING) <= tasks_of(flower), what="the tasks of the start in Flower")
        assert "hello from" in stock.site.cli("logs", "hello").stdout

        window.open("/admin/").get_by_role("button", name=re.compile("^Stop offering ")).click()
        page.get_by_role("dialog", name="Stop offering").get_by_role("button", name="Stop offering").click()
        stock.site.cli("delete", "hello")
        page.get_by_role("link", name=re.compile("^Offer ")).click()
        onboard(page)
        page.get_by_role("link", name="Deploy", exact=True).click()
        run_example(page, "#panel-state", worker)
        assert "/admin/" in page.url

        use_terminal(window)
        assert window.complaints == []
    assert re.findall(r"dmsweb\.\w\d+", stock.manage("check")) == []


def tasks_of(flower: str) -> set[str]:
    """Return the names of the tasks that Flower has seen succeed."""
    try:
        tasks = httpx.get(f"{flower}/api/tasks", params={"state": "SUCCESS"}, trust_env=False).json()
    except httpx.TransportError:
        return set()
    return {task["name"] for task in tasks.values()}
