"""The commands of the guide, typed page by page, and the words that Troubleshooting quotes."""

from __future__ import annotations

import os
import shlex
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.guide import Typed, guide_pages, steps_of
from tests.support.require import ROOT
from tests.support.site import Site

TROUBLESHOOTING = (ROOT / "docs/guide/troubleshooting.md").read_text(encoding="utf-8")
WELL = {"image": "dms.local/base:1", "command": "sleep 600", "init": True}
# The words of the page, and a service that earns them.
BROKEN: dict[str, dict[str, object]] = {
    "no machine is this large": {"mem_limit": "4096g"},
    "there is no secret": {"environment": {"KEY": "${secret:NOBODY_HAS_SET_IT}"}},
    "image missing": {"image": "nobody-has-built-it:1", "pull_policy": "never"},
    "exit code": {"command": "sh -c 'exit 3'"},
    "start failed": {"command": "no-such-program", "init": False},
    "killed for memory": {"command": "sh -c 'x=x; while :; do x=$$x$$x; done'", "mem_limit": "32m"},
}


def readings() -> list[list[Path]]:
    """The pages about the deployment `demo` are read in their order. A reader may begin at any other page."""
    about_demo = [
        page
        for page in guide_pages()
        if any(" demo" in step.line for step in steps_of(page) if isinstance(step, Typed))
    ]
    return [about_demo, *([page] for page in guide_pages() if page not in about_demo and any(steps_of(page)))]


@pytest.mark.parametrize("pages", readings(), ids=lambda pages: pages[0].stem)
def test_the_commands_of_the_guide_work_in_their_order(site: Site, tmp_path: Path, pages: list[Path]) -> None:
    launcher = tmp_path / "dms"
    launcher.write_text(f'#!/bin/sh\nexec {shlex.quote(str(ROOT / "dms"))} "$@"\n')
    launcher.chmod(0o755)
    for page in pages:
        for step in steps_of(page):
            if not isinstance(step, Typed):
                (tmp_path / step.path).parent.mkdir(exist_ok=True)
                (tmp_path / step.path).write_text(step.text)
                continue
            done = subprocess.run(
                ["bash", "-o", "pipefail", "-c", step.line],
                cwd=tmp_path,
                env={**os.environ, **site.environment, "DMS_HOME": str(site.home)},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=240,
                check=False,
            )
            assert done.returncode == 0, f"{page.name}: {step.line}\n{done.stdout}\n{done.stderr}"
            if step.line.endswith("starts.txt"):
                assert len(done.stdout.splitlines()) == 2, "the volume has not outlived its deployment"
            if step.line == "./dms logs client":
                assert "the key is ***" in done.stdout
            if step.line == "./dms deploy -f demo.yaml --wait":
                assert "open web in a browser" in done.stdout


@pytest.mark.parametrize("words", BROKEN)
def test_a_broken_deployment_says_what_the_page_quotes_and_apply_mends_it(
    site: Site, tmp_path: Path, words: str
) -> None:
    assert f"| `{words}`" in TROUBLESHOOTING
    file, name = tmp_path / "broken.yaml", words.replace(" ", "-")
    file.write_text(yaml.safe_dump({"name": name, "services": {"web": WELL | BROKEN[words]}}))
    deployed = site.cli("deploy", "-f", str(file), "--wait", check=False)
    assert deployed.returncode != 0
    assert words in deployed.stdout + deployed.stderr + site.cli("show", name, check=False).stdout
    file.write_text(yaml.safe_dump({"name": name, "services": {"web": WELL}}))
    site.cli("apply", "-f", str(file), "--wait")
    shown = site.json("show", name)
    assert (shown["status"], "sleep" in shown["source"]) == ("Running", True)
    site.cli("delete", name, "--stop")
