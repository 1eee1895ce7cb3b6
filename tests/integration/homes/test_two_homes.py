"""The README's commands train the example in another home, on machines that have only the programs which it asks for.

The other modules here have the longer cases.
"""

import os
import re
import shutil
from pathlib import Path

import pytest

from dmsweb.home import Home
from dmsweb.launch.processes.table import find_supervisor_pid
from tests.support.homes import open_terminal, pool_homes_behind_routers
from tests.support.live.training import (
    EXAMPLE,
    PYTHON_WITH_WHEELS,
    copy_image,
    install_card,
    read_readme_command,
)
from tests.support.testbed import BedSite

TRAINING_S = 400


def list_visible_programs(site: BedSite, *names: str) -> set[str]:
    """Return those of the programs that the site's processes can find in any of the usual folders."""
    root = Path(f"/proc/{find_supervisor_pid(Home(site.home))}/root")
    return {
        name for name in names for folder in ("usr/bin", "usr/sbin") if os.path.lexists(root / folder / name)
    }


@pytest.mark.ci
@pytest.mark.timeout(600)
def test_readme_trains_the_example_in_another_home(tmp_path: Path) -> None:
    project = shutil.copytree(EXAMPLE, tmp_path / "training", ignore=shutil.ignore_patterns("out"))
    with pool_homes_behind_routers("nat,symmetric", {}, "--bare") as homes:
        (lender,) = homes.lenders
        copy_image(lender, PYTHON_WITH_WHEELS)
        install_card(lender, tmp_path / "gpus")
        programs = list_visible_programs(
            lender.site, "sh", "nft", "busybox", "redis-server", "git", "dnsmasq"
        )
        assert programs == {"sh", "nft"}

        with open_terminal(homes.laptop, project, *read_readme_command()) as terminal:
            assert terminal.process.wait(TRAINING_S) == 0, terminal.screen.read_text()
            output = terminal.screen.read_text()
        shown = homes.laptop.site.cli("show", homes.wait_for_job()).stdout

    assert output.count("running on ") == 1
    assert "finished: out/model.pt" in output
    assert (project / "out/model.pt").stat().st_size > 0
    assert re.search(r"Python 3\.[\d.]+ with .*torch 2\.", shown)
