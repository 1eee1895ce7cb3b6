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


def test_rm_deletes_the_array_after_its_output_is_saved(site: Site, tmp_path: Path) -> None:
    options = ("--array", "1-2", "--rm", "--name", "removed", "--into", str(tmp_path), *SMALL)
    site.cli("run", *options, IMAGE, "sh", "-c", "echo $DMS_ARRAY_INDEX")
    assert [(tmp_path / index / "stdout.log").read_text() for index in "12"] == ["1\n", "2\n"]
    assert "removed" not in site.cli("array", "list").stdout


def test_the_timeout_of_run_cancels_the_array(site: Site, tmp_path: Path) -> None:
    options = ("--array", "0-49%1", "--timeout", "0.5", "--into", str(tmp_path), *SMALL)
    script = "trap exit TERM; sleep 60 & wait"
    ran = site.cli("run", *options, "--json", IMAGE, "sh", "-c", script, check=False)
    ended = json.loads(ran.stdout)
    assert (ran.returncode, ended["State"], ended["Cancelled"]) == (3, "cancelled", 50)
    site.cli("array", "delete", ended["ID"])


def test_deploy_runs_an_ensemble_for_each_index(site: Site, tmp_path: Path) -> None:
    task = {
        "type": "task",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
        "execution": {"type": "docker", "image": IMAGE, "cmd": ["sh", "-c", "echo $DMS_ARRAY_INDEX"]},
    }
    tree = {
        "version": "V1",
        "allocations": {"a": task, "b": task},
        "nodes": {"n": {"allocations": ["a", "b"]}},
    }
    (tmp_path / "two.yaml").write_text(json.dumps(tree))
    key = site.json("deploy", "-f", str(tmp_path / "two.yaml"), "--array", "5")["ID"]
    site.cli("array", "wait", key)
    site.cli("array", "fetch", key, "--into", str(tmp_path))
    assert [(tmp_path / "5" / name / "stdout.log").read_text() for name in "ab"] == ["5\n", "5\n"]
    site.cli("array", "delete", key)
