"""A volume gets the files of another version, and nothing that its service has written is lost."""

import itertools
import os
import random
import shutil
import stat
from pathlib import Path

import pytest

from dmsweb.client.uploads.scan import scan_into_bundle
from node.workers.stopping import Interrupted
from tests.support.require import require
from workers.docker import browse, folders
from workers.executors.base import ExecutorError
from workers.uploads.store import BundleStore
from workers.volumes import editor
from workers.volumes.bundles import ensure_volume_folder, merge_bundle_into_volume
from workers.volumes.folders import get_seed_path
from workers.volumes.seeds import read_volume_seeds, record_volume_seed

pytestmark = pytest.mark.ci

USER = (7, 8)
# Text by path. A text that begins with -> is a link, and / is an empty folder.
Files = dict[str, str]


def write(top: Path, files: Files) -> None:
    top.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (path := top / name).parent.mkdir(parents=True, exist_ok=True)
        if text == "/":
            path.mkdir(exist_ok=True)
        elif text.startswith("->"):
            path.symlink_to(text[2:])
        else:
            path.write_text(text)


def read(top: Path) -> Files:
    found = {}
    for path in top.rglob("*"):
        name = str(path.relative_to(top))
        if path.is_symlink():
            found[name] = f"->{path.readlink()}"
        elif path.is_file():
            found[name] = path.read_text()
        elif path.is_dir() and not any(path.iterdir()):
            found[name] = "/"
    return found


class Volume:
    """A volume that began with some files, and holds others by now."""

    def __init__(self, folder: Path, began: Files, holds: Files | None = None) -> None:
        self.store, self.path = BundleStore(folder / "owner" / ".files"), folder / "owner" / "app_config"
        self.source, self.told = folder / "source", list[str]()
        self.first = self.bundle(began)
        write(self.path, began if holds is None else holds)
        record_volume_seed(self.path, self.store, self.first, USER)

    def bundle(self, files: Files, **modes: int) -> str:
        shutil.rmtree(self.source, ignore_errors=True)
        write(self.source, files)
        for name, mode in modes.items():
            (self.source / name).chmod(mode)
        return scan_into_bundle(self.source, lambda _, data: self.store.add(data), dated=True).digest

    def merge(self, digest: str, *, steps: int = -1) -> Files:
        """Merge a bundle, and return what the volume then holds. The worker stops after so many `steps`."""
        counted = itertools.count()

        def alive() -> None:
            if next(counted) == steps:
                raise Interrupted

        merge_bundle_into_volume(
            self.path,
            self.store,
            digest,
            USER,
            report=lambda conflict: self.told.append(str(conflict)),
            alive=alive,
        )
        return read(self.path)


BEGAN = dict.fromkeys(
    ("same", "mine", "theirs", "both", "agreed", "gone", "dropped", "old/a", "used/a"), "old"
)
HOLDS = BEGAN | {
    "theirs": "own",
    "both": "own",
    "agreed": "new",
    "dropped": "own",
    "used/log": "own",
    "added": "own",
}
NEXT = {"same": "old", "theirs": "old"} | dict.fromkeys(("mine", "both", "agreed", "added", "sub/new"), "new")
MERGED = NEXT | dict.fromkeys(("theirs", "both.kept-1", "added.kept-1", "dropped", "used/log"), "own")


@pytest.mark.parametrize("as_root", [True, False])
def test_new_version_replaces_its_files_and_keeps_what_the_service_wrote(
    tmp_path: Path, as_root: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not as_root:
        require("docker")
        monkeypatch.setattr(
            editor,
            "open_folder_files",
            lambda folder, command: browse.browse_host_folder(folders.ENGINE, folder, command),
        )
    volume = Volume(tmp_path, BEGAN, HOLDS)
    assert volume.merge(volume.bundle(NEXT)) == MERGED
    assert volume.told == [
        "'dropped' is not in this version; it stays, because the service changed it",
        "this version and the service both changed 'added'; the service's is now 'added.kept-1'",
        "this version and the service both changed 'both'; the service's is now 'both.kept-1'",
    ]


def test_rollback_merges_the_earlier_version_back(tmp_path: Path) -> None:
    volume = Volume(tmp_path, {"a": "1", "b": "1", "gone": "1"})
    volume.merge(volume.bundle({"a": "2", "b": "2", "new": "2"}))
    write(volume.path, {"b": "own", "b.kept-1": "earlier"})
    kept = {"b.kept-1": "earlier", "b.kept-2": "own"}
    assert volume.merge(volume.first) == {"a": "1", "b": "1", "gone": "1"} | kept


@pytest.mark.parametrize("back", [False, True])
def test_interrupted_merge_can_be_finished_or_rolled_back_from_any_step(tmp_path: Path, back: bool) -> None:
    began, holds = {"a": "1", "both": "1", "gone": "1"}, {"a": "1", "both": "own", "gone": "1", "new": "own"}
    after = {"a": "2", "both": "2", "new": "2"}
    for steps in itertools.count():
        volume = Volume(tmp_path / str(steps), began, holds)
        second = volume.bundle(after)
        try:
            volume.merge(second, steps=steps)
            break
        except Interrupted:
            found = volume.merge(volume.first if back else second)
        wanted = began if back else after
        own = {name: text for name, text in found.items() if name not in wanted}
        assert found == wanted | own and list(own.values()) == ["own", "own"], steps
        assert len(read_volume_seeds(volume.path)) == 1
    assert steps > 10


def test_merge_follows_no_symlink_created_by_the_service(tmp_path: Path) -> None:
    write(outside := tmp_path / "outside", {"a": "old", "b": "old"})
    began = {"sub/a": "old", "sub/b": "old", "file": "old", "mode": "old"}
    links = {"sub": f"->{outside}", ".dms-new": f"->{outside}/a"} | dict.fromkeys(
        ("file", "mode"), f"->{outside}/b"
    )
    volume = Volume(tmp_path, began, links)
    os.mkfifo(volume.path / "pipe")
    after = {"sub/a": "new", "file": "new", "mode": "old", "pipe": "new"}
    found = volume.merge(volume.bundle(after, mode=0o777))
    assert found == after | {f"{name}.kept-1": links[name] for name in ("sub", "file", "mode")}
    assert read(outside) == {"a": "old", "b": "old"} and stat.S_IMODE((outside / "b").stat().st_mode) != 0o777


def test_mode_change_keeps_content_written_by_the_service(tmp_path: Path) -> None:
    volume = Volume(tmp_path, {"run": "old"}, {"run": "own"})
    assert volume.merge(volume.bundle({"run": "old"}, run=0o755)) == {"run": "own"}
    assert stat.S_IMODE((volume.path / "run").stat().st_mode) == 0o755 and not volume.told


def test_merged_files_are_owned_by_the_user_that_needs_them(tmp_path: Path) -> None:
    require("root")
    volume = Volume(tmp_path, {"taken": "old"})
    os.chown(volume.path / "taken", 5, 6)
    volume.merge(volume.bundle({"taken": "new", "public": "new", "private": "new"}, private=0o600))
    owners = {path.name: (path.stat().st_uid, path.stat().st_gid) for path in volume.path.iterdir()}
    assert owners == {"taken": (5, 6), "public": (0, 0), "private": USER}


def test_new_owners_and_modes_arrive_unless_the_service_has_set_its_own(tmp_path: Path) -> None:
    require("root")
    volume = Volume(tmp_path, {"same": "old", "taken": "old", "changed": "old"})
    os.chown(volume.path / "taken", 5, 6)
    for uid, text in ((1000, "new"), (2000, "newer")):
        write(volume.source, {"changed": text})
        for path in (volume.source, *volume.source.iterdir()):
            os.chown(path, uid, uid)
        volume.source.chmod(0o770)
        volume.merge(
            scan_into_bundle(volume.source, lambda _, data: volume.store.add(data), owned=True).digest
        )
        owners = {name: (volume.path / name).stat().st_uid for name in (".", "same", "taken", "changed")}
        assert owners == {".": uid, "same": uid, "taken": 5, "changed": uid}
    assert stat.S_IMODE(volume.path.stat().st_mode) == 0o770 and not volume.told


def test_missing_folder_is_created_without_following_symlinks(tmp_path: Path) -> None:
    write(outside := tmp_path / "outside", {})
    volume = Volume(tmp_path, {}, {"out": f"->{outside}"})
    ensure_volume_folder(volume.path, "a/b", lambda: None, USER)
    with pytest.raises(ExecutorError, match="lies in no folder"):
        ensure_volume_folder(volume.path, "out/b", lambda: None, USER)
    assert read(volume.path)["a/b"] == "/" and not read(outside)


def test_seed_record_of_release_0_2_works_and_a_damaged_one_loses_no_files(tmp_path: Path) -> None:
    volume = Volume(tmp_path, {"a": "1", "gone": "1"})
    record = get_seed_path(volume.path)
    record.write_bytes(record.read_bytes().replace(b" 7 8\n", b"\n"))
    assert volume.merge(volume.bundle({"a": "2"})) == {"a": "2"}
    record.write_bytes(record.read_bytes().replace(b'"a"', b'"../a"'))
    assert volume.merge(volume.bundle({"a": "3"})) == {"a": "3", "a.kept-1": "2"}


def tree(dice: random.Random, mark: str, like: Files) -> Files:
    """Return files that have some of `like`. The same names are files, links and folders."""
    found: Files = {}
    paths = ["/".join(dice.choices("abc", k=dice.randint(1, 3))) for _ in range(5)]
    new = {path: dice.choice([f"{mark} {path}", f"{mark} {path}" * 9, f"->{mark}", "/"]) for path in paths}
    for path, text in [*(item for item in like.items() if dice.random() < 0.6), *new.items()]:
        if not any(f"{path}/".startswith(f"{other}/") or other.startswith(f"{path}/") for other in found):
            found[path] = text
    return found


@pytest.mark.parametrize("seed", range(25))
def test_any_merge_applies_version_changes_and_keeps_service_writes(tmp_path: Path, seed: int) -> None:
    dice = random.Random(seed)  # noqa: S311
    began = tree(dice, "old", {})
    holds, after = tree(dice, "own", began), tree(dice, "new", began)
    volume = Volume(tmp_path, began, holds)
    found = volume.merge(volume.bundle(after))
    changed = {path: text for path, text in after.items() if began.get(path) != text and text != "/"}
    assert changed.items() <= found.items()
    assert sorted(text for text in found.values() if "own" in text) == sorted(
        text for text in holds.values() if "own" in text
    )
    assert all(after.get(path) == text for path, text in found.items() if "old" in text)
