"""`dms run --gpu 1 train.py` from a site of one's own, on a friend's PC. The card is simulated, so the CPU computes.

It uses plain PyTorch. No test runs Lightning: the tests read only its recorded files and output.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from dmsweb.home import Home
from dmsweb.launch.processes.table import find_supervisor_pid
from tests.e2e.browser import Visitor, log_in, open_window, run_chromium
from tests.support.folders import write_files
from tests.support.gpus.machines import GAME, RTX_3070_WITH_SCREEN
from tests.support.gpus.simulation import Simulation
from tests.support.homes import TIMEOUT_S, Computer, Homes, Terminal, open_terminal
from tests.support.live.page_checks import check_page_in_chosen_windows
from tests.support.live.training import (
    EXAMPLE,
    Training,
    copy_image,
    install_card,
    read_readme_command,
    start_undisturbed_run,
)

pytestmark = pytest.mark.timeout(900)
TRAINING_S = 400
PRIVATE = "a-private-word"
PERSONAL_FILES = {
    ".gitignore": "patients.csv\n",
    ".env": f"TOKEN={PRIVATE}\n",
    ".venv/pyvenv.cfg": PRIVATE,
    "patients.csv": PRIVATE,
    "notes.txt": "a-public-word",
}


@pytest.fixture(scope="module")
def lender(homes: Homes) -> Computer:
    return homes.lenders[0]


@pytest.fixture(scope="module", autouse=True)
def card(lender: Computer, tmp_path_factory: pytest.TempPathFactory) -> Simulation:
    copy_image(lender)
    return install_card(lender, tmp_path_factory.mktemp("gpus"))


@pytest.fixture(scope="class")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("example") / "training"
    return write_files(shutil.copytree(EXAMPLE, folder, ignore=shutil.ignore_patterns("out")), PERSONAL_FILES)


@pytest.fixture(scope="class")
def terminal(homes: Homes, project: Path) -> Iterator[Terminal]:
    with open_terminal(homes.laptop, project, *read_readme_command()) as terminal:
        yield terminal
    homes.delete_jobs()


@pytest.fixture(scope="class")
def training(homes: Homes, terminal: Terminal) -> Training:
    terminal.wait_for_output("accuracy", TRAINING_S)
    job_id = homes.wait_for_job()
    return Training(homes, job_id, homes.wait_for_attempt(job_id))


@pytest.fixture(scope="class")
def window(homes: Homes, training: Training) -> Iterator[Visitor]:
    """A browser on the laptop with the job's page, which is never loaded again."""
    with ExitStack() as stack:
        with homes.laptop.site.inside.entered():
            browser = stack.enter_context(run_chromium())
        window = stack.enter_context(open_window(browser, homes.laptop.site))
        log_in(window)
        window.open(f"/deployments/{training.id}/")
        yield window


def list_visible_programs(computer: Computer, *names: str) -> set[str]:
    """Return those of the programs that the site's processes can find in any of the usual folders."""
    root = Path(f"/proc/{find_supervisor_pid(Home(computer.site.home))}/root")
    return {
        name for name in names for folder in ("usr/bin", "usr/sbin") if os.path.lexists(root / folder / name)
    }


def find_text(computer: Computer, text: str) -> list[str]:
    """Return the files of a machine's home and engine that have the text."""
    folders = [computer.site.home, computer.engine.info()["DockerRootDir"]]
    # The installed packages are most of the bytes.
    skipped = (f"--exclude-dir={name}" for name in ("site-packages", "torch", "conda", "wheels"))
    command = ["grep", "-rlFs", "--devices=skip", *skipped, text, *folders]
    return subprocess.run(command, capture_output=True, text=True).stdout.splitlines()


def find_card(page: Page, title: str) -> Locator:
    return page.get_by_role("region", name=title, exact=True)


def expect_text(locator: Locator, pattern: str) -> None:
    expect(locator).to_contain_text(re.compile(pattern), timeout=TIMEOUT_S * 1000, use_inner_text=True)


def read_start_time(page: Page) -> str | None:
    return page.locator("#deployment-head li", has_text="Started").locator("time").get_attribute("datetime")


class TestExample:
    """One run of `examples/training`, from the command to its results."""

    def test_lender_needs_only_the_programs_of_the_readme(self, lender: Computer) -> None:
        programs = list_visible_programs(lender, "sh", "nft", "busybox", "redis-server", "git", "dnsmasq")
        assert programs == {"sh", "nft"}

    def test_project_gets_its_packages_and_private_files_stay_at_home(
        self, homes: Homes, lender: Computer, terminal: Terminal, training: Training
    ) -> None:
        assert terminal.screen.read_text().count("running on ") == 1
        homes.wait_until_shown(training.id, r"Python 3\.[\d.]+ with .*torch 2\.")
        assert find_text(lender, "a-public-word")
        assert find_text(lender, PRIVATE) == []

    def test_page_shows_progress_metrics_results_and_logs(self, lender: Computer, window: Visitor) -> None:
        page = window.page
        head = page.locator("#deployment-head")
        expect_text(head, rf"Running[\s\S]*python train\.py[\s\S]*{lender.name}.*RTX 3070[\s\S]*Started")
        expect_text(find_card(page, "Training"), r"[\d,]+ of 20,000")
        expect_text(find_card(page, "Metrics"), r"metrics\.csv[\s\S]*loss\s+\d[\s\S]*accuracy\s+0\.\d")
        expect(find_card(page, "Metrics").locator("canvas")).to_have_count(2)
        expect_text(find_card(page, "Results"), r"checkpoint\.pt[\s\S]*Copy on your site\s+from")
        expect_text(find_card(page, "Use"), r"% busy[\s\S]*Memory\s+\d")
        expect_text(find_card(page, "Where it ran"), rf"{lender.name}[\s\S]*Running: \d")
        expect_text(find_card(page, "Logs"), r"step \d+: loss")
        expect_text(find_card(page, "Activity"), "started")
        check_page_in_chosen_windows(window, "job")

    def test_training_pauses_while_the_owner_plays(
        self, training: Training, card: Simulation, window: Visitor
    ) -> None:
        with training.expect_resume():
            card.change_card(0, processes=(replace(GAME, pid=os.getpid()),))
            expect_text(window.page.locator("#reasons"), "uses its GPU")
            expect_text(find_card(window.page, "Where it ran"), r"Its owner used the machine: \d")
            card.change_card(0, processes=RTX_3070_WITH_SCREEN.processes)

    def test_training_continues_with_the_same_packages_after_a_shutdown(
        self, homes: Homes, training: Training, window: Visitor
    ) -> None:
        page, periods = window.page, find_card(window.page, "Where it ran")
        expect_text(page.locator("#deployment-head"), "Running")
        start_time = read_start_time(page)
        pins = homes.laptop.site.json("show", training.id)["allocations"][0]["pins"]

        with training.expect_resume() as lender:
            lender.shut_down()
            expect_text(periods, r"No contact with the machine: \d")
            expect_text(find_card(page, "Training"), "as the program reported")
            expect_text(find_card(page, "Results"), "last saved files")
            lender.boot()

        expect_text(periods, r"The machine was off: \d")  # only the lender can tell
        assert read_start_time(page) == start_time
        assert homes.laptop.site.json("show", training.id)["allocations"][0]["pins"] == pins

    def test_training_ends_with_the_weights_of_an_undisturbed_run(
        self, training: Training, terminal: Terminal, project: Path, tmp_path: Path
    ) -> None:
        with start_undisturbed_run(tmp_path) as undisturbed:
            training.attempt.let_finish()
            assert terminal.process.wait(TRAINING_S) == 0, terminal.screen.read_text()

        assert undisturbed.returncode == 0
        for name in ("out/model.pt", "out/metrics.csv"):
            assert (project / name).read_bytes() == (tmp_path / name).read_bytes()

    def test_page_offers_the_results_and_the_site_knows_each_pause(
        self, homes: Homes, training: Training, window: Visitor
    ) -> None:
        page = window.page
        expect_text(page.locator("#deployment-head"), "Finished")
        expect_text(find_card(page, "Training"), "20,000 of 20,000")
        expect_text(find_card(page, "Results"), r"model\.pt")
        with page.expect_download() as download:
            page.get_by_role("link", name="Download results").click()

        assert b"model.pt" in download.value.path().read_bytes()
        assert window.complaints == []
        periods = homes.laptop.site.read(f"/deployments/{training.id}/job/periods/")["periods"]
        states = [period["state"] for period in periods if period["state"] != "waiting"]
        assert states == ["running", "evicted", "running", "machine_off", "running"]
