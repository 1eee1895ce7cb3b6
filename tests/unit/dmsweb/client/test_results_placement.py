"""Downloaded results destroy no file, mix no runs, and plant no code."""

import os
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dmsweb.cli.common.output import Output
from dmsweb.client.files.selection.upload import UploadOptions, select_upload
from dmsweb.home import Home
from tests.support.downloads import download_archive
from workers.storage.browse.tree import FileOperationError

Capture = pytest.CaptureFixture[str]
pytestmark = pytest.mark.slow


@pytest.fixture
def session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    (tmp_path / "project").mkdir()
    (tmp_path / "outside").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    return SimpleNamespace(output=Output(), home=Home(tmp_path / "home"))


def write(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def read(folder: Path | str = ".") -> dict[str, str]:
    paths = {path.relative_to(folder).as_posix(): path for path in Path(folder).rglob("*") if path.is_file()}
    return {name: path.read_text() for name, path in paths.items() if not name.startswith(".dms-results/")}


def read_kept(kind: str) -> dict[str, str]:
    return {
        name: text for folder in Path(".dms-results", kind).glob("*") for name, text in read(folder).items()
    }


def run(session: Any, place: str, *entries: str, **options: Any) -> list[str]:
    """Download as `run` does, from a job that got no files unless `uploaded` says so."""
    defaults = {"source": os.path.normpath(f"/work/{place}"), "uploaded": set(), "began_at": time.time() + 60}
    return download_archive(
        session, Path(place), *(f"results/{entry}" for entry in entries), **defaults | options
    )


def copy(session: Any, place: str, *entries: str, **options: Any) -> list[str]:
    return download_archive(session, Path(place), *(f"results/{entry}" for entry in entries), **options)


@pytest.mark.parametrize("download", [run, copy])
def test_second_run_moves_the_first_one_aside(session: Any, download: Any, capfd: Capture) -> None:
    download(session, "out", "checkpoint-300/lr=first", "model=first", "same=1")
    assert os.listdir() == ["out"] and not capfd.readouterr().err  # noqa: PTH208
    assert not download(session, "out", "checkpoint-100/lr=second", "model=", "same=1", attempt=2)
    assert read("out") == {"checkpoint-100/lr": "second", "model": "", "same": "1"}
    assert not Path("out/checkpoint-300").exists()
    assert read_kept("earlier") == {"out/checkpoint-300/lr": "first", "out/model": "first"}
    assert "2 earlier files were moved to .dms-results/earlier/" in capfd.readouterr().err


def test_same_run_keeps_deleted_files_and_old_checkpoints_but_no_prefix_of_a_log(session: Any) -> None:
    copy(session, "out", "step-1=a", "last=old", "log=one")
    copy(session, "out", "step-2=b", "last=new", "log=one two")
    assert read("out") == {"step-1": "a", "step-2": "b", "last": "new", "log": "one two"}
    assert read_kept("earlier") == {"out/last": "old"}


@pytest.mark.parametrize(
    ("options", "is_moved"),
    [
        ({}, True),
        ({"uploaded": {""}}, False),
        ({"source": "/work/another-name"}, False),
        ({"began_at": float("inf")}, False),
        ({"began_at": 0}, False),
    ],
)
def test_unknown_files_leave_only_a_folder_that_the_job_made(
    session: Any, options: Any, is_moved: bool
) -> None:
    write({"out/local-run": "x", "out/plot.py": "code", "out/.env": "A=1", "out/env/pyvenv.cfg": ""})
    run(session, "out", "model=m", **options)
    assert set(read_kept("earlier")) == ({"out/local-run"} if is_moved else set())


def test_run_without_files_moves_nothing(session: Any) -> None:
    run(session, "out", "model=good")
    run(session, "out", "logs/", attempt=2)
    assert read("out") == {"model": "good"}


def test_inputs_and_downloads_to_other_places_are_no_leftovers(session: Any) -> None:
    write({"data/.gitkeep": ""})
    run(session, ".", "data/clean=c", "data/temporary=t", "score=1", uploaded={"", "data"})
    copy(session, "data/other-job", "model=m", attempt=3)
    select_upload(session, Path(), UploadOptions(command=["data/clean"]))
    run(session, ".", "data/cache=x", attempt=2, uploaded={"", "data"})
    assert read_kept("earlier") == {"data/temporary": "t"}


def test_output_folders_below_the_projects_own_folders_are_separate(session: Any) -> None:
    write({"tools/train.py": ""})
    run(session, ".", "tools/data/clean=c", "tools/out/first=1", "tools/score=1", uploaded={"", "tools"})
    run(session, ".", "tools/out/second=2", attempt=2, uploaded={"", "tools"})
    assert read_kept("earlier") == {"tools/out/first": "1"}
    options = UploadOptions(command=["--output_dir", "out"], workdir="tools")
    assert set(select_upload(session, Path(), options).selection.sent) == {"tools", "tools/train.py"}


def test_git_and_uploads_ignore_moved_files_and_tracked_ones_stay(session: Any) -> None:
    write({"out/README": "tracked", "out/old": "x"})
    subprocess.run("git init -q && git add out/README", shell=True, check=True)  # noqa: S602
    run(session, "out", "model=m")
    assert read_kept("earlier") == {"out/old": "x"}
    assert (
        subprocess.check_output(["git", "status", "-s", "-uall"], text=True)
        == "A  out/README\n?? out/model\n"
    )
    sent = select_upload(session, Path(), UploadOptions(include=["."])).selection.sent
    assert not [path for path in sent if path.startswith(".dms-results")]


def test_file_edited_meanwhile_stays_and_an_unchanged_upload_replaces_nothing(session: Any) -> None:
    write({"out/edited": "my work", "out/notes": "my work", "out/same": "result"})
    entries = ("edited=result", "notes=draft", "same=result")
    (problem,) = run(session, "out", *entries, began_at=0, uploaded={"", "notes"})
    assert "out/edited has changed here meanwhile and stays" in problem
    assert read("out") == {
        "edited": "my work",
        "edited.0123abcd": "result",
        "notes": "my work",
        "same": "result",
    }


def test_protected_files_are_withheld(session: Any, capfd: Capture) -> None:
    own = {".git/config": "own", "env/pyvenv.cfg": "own", "tls/site.key": "PRIVATE KEY-----", ".env": "own"}
    write(own)
    planted = [
        ".git/hooks/pre-commit",
        ".GIT/config",
        "env/lib/x.pth",
        "tls/site.key",
        ".env",
        "out/.gitignore",
    ]
    planted += [
        ".dmsignore",
        ".vscode/tasks.json",
        "new/pyvenv.cfg",
        "out/.git/config",
        "src/__pycache__/a.pyc",
    ]
    assert not run(session, ".", *(f"{name}=theirs" for name in planted), "out/.hydra/config.yaml=1")
    assert read() == own | {"out/.hydra/config.yaml": "1"}
    assert set(read_kept("withheld")) == set(planted)
    assert "went to .dms-results/withheld/" in capfd.readouterr().err


def test_code_arrives_beside_its_place_in_a_project(session: Any, capfd: Capture) -> None:
    own = {"train.py": "own", "conf/lr.yaml": "own", "go": "#!own", "src/model.py": "own"}
    write(own | {"model.pt": "local run"})
    code = [
        *own,
        "torch.py",
        "numpy/__init__.py",
        "out/conftest.py",
        "src/new.py",
        "src/plugins/new.py",
        "google/protobuf.py",
        "uv.toml",
    ]
    results = {"model.pt": "theirs", "out/modeling.py": "theirs"}
    assert not run(
        session, ".", *(f"{name}=theirs" for name in [*code, *results]), uploaded={"", "conf", "src"}
    )
    assert read() == own | results | {f"{name}.0123abcd": "theirs" for name in code}
    assert "train.py as train.py.0123abcd" in capfd.readouterr().err


def test_file_that_is_asked_for_by_name_takes_its_place(session: Any) -> None:
    write({"train.py": "own"})
    download_archive(session, Path("train.py"), "results=theirs")
    assert (read(), read_kept("earlier")) == ({"train.py": "theirs"}, {"train.py": "own"})


def test_files_and_folders_in_each_others_way_both_survive(session: Any, tmp_path: Path) -> None:
    write({"out/a": "file", "out/b/inner": "folder"})
    for name in ("link", "file"):
        Path("out", name).symlink_to(tmp_path / "outside")
    assert not copy(session, "out", "a/inner=1", "b=2", "link/f=3", "file=4")
    theirs = {"a.0123abcd/inner": "1", "b.0123abcd": "2", "link.0123abcd/f": "3", "file": "4"}
    assert read("out") == {"a": "file", "b/inner": "folder"} | theirs
    assert Path("out/link").is_symlink() and not read(tmp_path / "outside")


def test_links_into_the_results_become_relative_and_others_fail_nothing(
    session: Any, tmp_path: Path, capfd: Capture
) -> None:
    Path("out").mkdir()
    Path("out/data").symlink_to(tmp_path / "outside")
    inside = {"a/absolute": "/work/out/model", "a/around": "../../out/model", "a/plain": "../model"}
    foreign = {"log": "/tmp/tool.log", "up": "..", "hooks": ".git/hooks", "through": "data/file"}
    assert not copy(session, "out", "model=m", *(f"{name}>{to}" for name, to in (inside | foreign).items()))
    assert [str(Path("out", name).readlink()) for name in inside] == ["../model"] * 3
    assert not any(Path("out", name).is_symlink() for name in foreign)
    assert "out/log is a link that leads out of the results, to /tmp/tool.log" in capfd.readouterr().err


def test_devices_pipes_and_setuid_bits_do_not_arrive(session: Any, capfd: Capture) -> None:
    assert not copy(session, "out", "a", "null:c", "\x1b]0;x\ndms:p")
    assert [(path.name, path.stat().st_mode & 0o7777) for path in Path("out").iterdir()] == [("a", 0o644)]
    assert capfd.readouterr().err.splitlines() == [
        "left out: out/null is no file, folder or link",
        r"left out: 'out/\x1b]0;x\ndms' is no file, folder or link",
    ]


def test_broken_download_changes_nothing(session: Any) -> None:
    write({"out/model": "good"})
    with pytest.raises(FileOperationError, match="leaves its folder"):
        run(session, "out", "model=new", "../../escape=x")
    assert read() == {"out/model": "good"} and not Path(".dms-results").exists()
