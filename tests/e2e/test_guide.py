"""The commands of the guide, typed page by page, and their output."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.guide import (
    Command,
    clean_output,
    list_guide_pages,
    list_stale_lines,
    parse_steps,
    write_outputs,
)
from tests.support.live.operations import free_the_disk, onboard_when_free, remove_all_work
from tests.support.live.timers import QUICK_TIMERS
from tests.support.require import ROOT, require
from tests.support.rotation import rotate
from tests.support.site import Site, running_site

IS_RECORDING = os.environ.get("RECORD_GUIDE") == "1"
# The page Install links the command into a folder of the PATH.
BIN = ".local/bin"


@pytest.fixture(scope="module")
def named_site() -> Iterator[Site]:
    """A site with the name that the guide gives it, so that no output depends on this machine's host name."""
    require("docker")
    with running_site({**QUICK_TIMERS, "DMS_SITE_NAME": "physics-lab"}) as running:
        onboard_when_free(running)
        yield running


@pytest.fixture
def site(named_site: Site) -> Iterator[Site]:
    """The site without the work of earlier tests, which would appear in the recorded lists."""
    yield named_site
    remove_all_work(named_site)
    free_the_disk(named_site)


def group_pages() -> list[list[Path]]:
    """The pages about the deployment `demo` are read in their order. A reader may begin at any other page."""
    pages = [page for page in list_guide_pages() if any(parse_steps(page))]
    about_demo = [
        page
        for page in pages
        if any(" demo" in step.line for step in parse_steps(page) if isinstance(step, Command))
    ]
    return [about_demo, *([page] for page in pages if page not in about_demo)]


def run_command(site: Site, folder: Path, line: str) -> str:
    """Run a line in a shell, and return both of its output streams as a page would show them."""
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    environment["PATH"] = f"{folder / BIN}{os.pathsep}{environment['PATH']}"
    process = subprocess.run(
        ["bash", "-o", "pipefail", "-c", line],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=240,
        check=False,
    )
    assert process.returncode == 0, f"{line}\n{process.stdout}"
    replacements = {
        str(site.home): "~/.dms",
        str(folder): "~/dmsweb",
        str(ROOT / "dms"): "dms",
        f":{site.document['port']}": ":8765",
    }
    return clean_output(process.stdout, replacements)


@pytest.mark.parametrize(
    "pages", rotate(group_pages(), 1, others=pytest.mark.soak), ids=lambda pages: pages[0].stem
)
def test_the_commands_of_the_guide_work_in_their_order(site: Site, tmp_path: Path, pages: list[Path]) -> None:
    (tmp_path / BIN).mkdir(parents=True)
    (tmp_path / BIN / "dms").symlink_to(ROOT / "dms")
    mismatches = []
    for page in pages:
        outputs = []
        for step in parse_steps(page):
            if not isinstance(step, Command):
                (tmp_path / step.path).parent.mkdir(exist_ok=True)
                (tmp_path / step.path).write_text(step.text)
                continue
            output = run_command(site, tmp_path, step.line)
            if step.line.endswith("starts.txt"):
                assert len(output.splitlines()) == 2, "the volume has not outlived its deployment"
            if step.line == "dms logs client":
                assert "the key is ***" in output
            if step.line == "dms deploy -f demo.yaml --wait":
                assert "open web in a browser" in output
            if step.shown_output is not None:
                outputs.append(output)
                if stale_lines := list_stale_lines(step.shown_output, output):
                    mismatches.append(f"{page.name} shows {stale_lines}, but `{step.line}` prints:\n{output}")
        if IS_RECORDING:
            write_outputs(page, outputs)
    if mismatches and not IS_RECORDING:
        pytest.fail("\n".join([*mismatches, "If that is intended, repeat this test with RECORD_GUIDE=1."]))
