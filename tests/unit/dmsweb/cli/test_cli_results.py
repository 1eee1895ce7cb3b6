"""Results that come back to the caller's machine: they stay in their folder, and replace nobody's only copy."""

from __future__ import annotations

import io
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output
from dmsweb.cli.deployment.waiting import print_result_hints
from dmsweb.client.files.results.downloader import ResultsDownloader
from dmsweb.client.files.results.mapping import ResultMapping
from dmsweb.home import Home
from tests.support.archives import TIME, make_archive


class Played:
    """A site with one archive, and the session that calls it."""

    output = Output()

    def __init__(self, *entries: str) -> None:
        self.client = self
        self.home = Home(Path.cwd().parent / "home")
        self.data = make_archive(*entries).read()

    def open_transfer(self, path: str, *, params: dict[str, str]) -> io.BytesIO:
        if params["file"] == "none":
            raise Refusal("no_results", "it was not there", status=409)
        return io.BytesIO(self.data)

    def pages(self, path: str, **params: Any) -> list[Any]:
        return []


def awaited(wanted: str, *entries: str) -> ResultsDownloader:
    session: Any = Played(*entries)
    return ResultsDownloader(session, [ResultMapping.parse(wanted)])


def brought(results: ResultsDownloader) -> tuple[bool, bool]:
    """Return whether all has come, and whether the site's copy may go."""
    return results.download("0123abcd", "x"), results.is_all_saved


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project").mkdir()
    (tmp_path / "outside").mkdir()
    monkeypatch.chdir(tmp_path / "project")


def test_results_are_never_written_through_an_existing_symlink(tmp_path: Path) -> None:
    Path("way").symlink_to(tmp_path / "outside")
    for wanted in ("/way", "way/out"):
        with pytest.raises(Refusal, match="through a link"):
            awaited(wanted)
    assert not list((tmp_path / "outside").iterdir())
    assert brought(awaited("out:way", "out/", "out/f")) == (True, True)
    assert (tmp_path / "outside" / "f").is_file()


def test_devices_pipes_and_setuid_bits_are_not_extracted(capfd: pytest.CaptureFixture[str]) -> None:
    assert brought(awaited("out", "out/", "out/a", "out/null:c", "out/\x1b]0;x\ndms:p")) == (True, True)
    assert [(path.name, path.stat().st_mode & 0o7777) for path in Path("out").iterdir()] == [("a", 0o755)]
    assert capfd.readouterr().err.splitlines() == [
        "left out: out/null is no file, folder or link",
        r"left out: 'out/\x1b]0;x\ndms' is no file, folder or link",
    ]


def test_result_file_is_renamed_as_mapped_and_missing_results_are_reported(
    capfd: pytest.CaptureFixture[str],
) -> None:
    assert brought(awaited("/srv/model.bin:new/m", "model.bin")) == (True, True)
    assert Path("new/m").stat().st_mtime == TIME
    assert brought(awaited("none")) == (False, True)
    assert "none did not come back: it was not there" in capfd.readouterr().err
    assert [ResultMapping.parse(text).here for text in ("/srv/out/", "a/out")] == [Path("out"), Path("a/out")]


@pytest.mark.parametrize(("said", "whole"), [("there is no /b", True), ("1 file of /a is missing", False)])
def test_wait_distinguishes_lost_results_from_results_never_written(
    said: str, whole: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    facts = {"kind": "absent" if whole else "lost", "path": ""}
    event = {
        "allocation_id": "x.job",
        "data": {"places": ["/a; reboot"], "left_out": [said], "omissions": [facts]},
    }
    session: Any = SimpleNamespace(output=Output(), pages=lambda *_, **params: [event])
    assert print_result_hints(session, {"id": "0123abcd", "status": "Completed"}) is whole
    assert f"cp '0123abcd/job:/a; reboot' .\nresults of job: {said}\n" in capfd.readouterr().err
