"""Arrays from the command line, on a real site."""

import json
from pathlib import Path

import pytest

from tests.support.require import require
from tests.support.site import Site

SMALL = ("--cpu", "0.1", "--ram", "64MiB")
IMAGE = "dms.local/base:1"


@pytest.fixture(autouse=True)
def _engine() -> None:
    require("docker")


@pytest.mark.ci
def test_array_saves_output_per_line_and_retry_repeats_the_failed_task(site: Site, tmp_path: Path) -> None:
    (tmp_path / "lines").write_text("first $HOME\n\nbad\r\n")
    into = tmp_path / "back"
    # The task of the line `bad` fails until the volume has seen it.
    script = (
        'echo "$DMS_ARRAY_INDEX"; echo warned >&2; if [ "$DMS_ARRAY_LINE" = bad ] && [ ! -e /seen/it ]; then '
        'touch /seen/it; exit 7; fi; echo "$DMS_ARRAY_LINE" > /tmp/out'
    )
    options = ("--array-file", str(tmp_path / "lines"), "--name", "lines", "--into", str(into), *SMALL)
    files = ("--results", "/tmp/out", "-v", "array-seen:/seen")
    ran = site.cli("run", *options, *files, IMAGE, "sh", "-c", script, check=False)

    assert ran.returncode == 1, ran.stderr
    assert "lines failed: 1 of 2 done, 1 failed" in ran.stdout
    assert "array retry" in ran.stdout
    assert (into / "1" / "results" / "tmp" / "out").read_text() == "first $HOME\n"
    assert [(into / "3" / name).read_text() for name in ("stdout.log", "stderr.log")] == ["3\n", "warned\n"]
    assert json.loads((into / "3" / "task.json").read_text())["ExitCode"] == 7
    assert "lines" in site.cli("ls").stdout
    assert "lines#1" not in site.cli("ls").stdout

    (into / "1" / "mine").touch()
    site.cli("array", "retry", "lines", "--into", str(into))
    assert (into / "3" / "results" / "tmp" / "out").read_text() == "bad\n"
    assert (into / "1" / "mine").exists(), "what is here is not fetched again"
    assert [path.name[:2] for path in (into / ".earlier").glob("[!.]*")] == ["3-"]
    uploaded = site.cli("run", "--rm", "--upload", str(tmp_path), IMAGE, "find", "back", "-type", "f")
    assert set(uploaded.stdout.split()) == {"back/1/mine", "back/.earlier/.gitignore"}
    assert set(site.cli("array", "logs", "lines", "1").stdout.split()) == {"1", "warned"}
    assert [one["Tries"] for one in site.json("array", "show", "lines")["Tasks"]] == [1, 2]
    site.cli("array", "delete", "lines")
    assert site.json("array", "list")["Arrays"] == []
