"""Passes between two real programs make a folder equal to another, send little, and believe neither end."""

import json
import mmap
import os
import random
import shutil
import socket
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from tests.support.trees import MIB, describe_folder, fill_folder
from workers.browse.local_process import FileProcess, build_program_source
from workers.browse.tree import FileOperationError
from workers.transfers.endpoint import TransferEndpoint
from workers.transfers.equality import EqualFilesCache
from workers.transfers.frames import BYTES_MAX, LENGTHS, encode_transfer_frame
from workers.transfers.launcher import MODULES
from workers.transfers.listing import BLOCK_BYTES, VolumeEntry
from workers.transfers.passes import PassStats, TransferPass, verify_pass
from workers.transfers.sync import LocalEndpoint, SyncPass

pytestmark = pytest.mark.ci

WAIT = "TICK_NS: Final = 2 * NS"


@dataclass
class Pair:
    """Two folders. Without `patient`, a file is settled as soon as the kernel's clock has ticked."""

    folder: Path
    patient: bool = False
    told: dict[str, Any] = field(default_factory=lambda: {"room": [1 << 40, "the limit"], "counted": 0})

    def __post_init__(self) -> None:
        self.source, self.target = self.folder / "source", self.folder / "target"
        self.source.mkdir()
        self.target.mkdir()

    @contextmanager
    def end(self, act: str) -> Iterator[TransferEndpoint]:
        text = build_program_source(MODULES)
        assert WAIT in text
        text = text if self.patient else text.replace(WAIT, "TICK_NS = 20_000_000")
        root = self.source if act == "send" else self.target
        files = FileProcess(json.dumps({"act": act, "root": str(root), **self.told}), ("-c", text))
        try:
            end = TransferEndpoint(files, act, lambda: None)
            end.read_greeting()
            yield end
        finally:
            files.close()

    def run(self, advanced: Callable[[int], None] = lambda sent: None, *, last: bool = False) -> PassStats:
        with self.end("send") as source, self.end("receive") as target:
            tally = TransferPass(
                source, target, EqualFilesCache(self.folder / "known", "boots"), advanced
            ).run(last=last)
            self.compared = verify_pass(source, target)
            self.received = source.received + target.received
        return tally

    def equal(self) -> bool:
        assert describe_folder(self.target) == describe_folder(self.source)
        return self.compared == (True, True)


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def overwrite(path: Path, at: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(at)
        file.write(data)


def test_a_copy_keeps_owners_modes_times_links_odd_names_and_holes(pair: Pair) -> None:
    fill_folder(pair.source)
    tally = pair.run()
    assert pair.equal()
    assert (pair.target / "sparse").stat().st_blocks * 512 < MIB
    assert tally.sent_bytes < 3 * MIB + 2 * BLOCK_BYTES and tally.read_bytes < 5 * MIB


def test_sync_returns_no_secret_and_keeps_its_original(pair: Pair) -> None:
    for path in (pair.source / "token", pair.source / "data"):
        path.write_text("mounted")
    (pair.source / "twin").hardlink_to(pair.source / "token")
    (pair.target / "token").write_text("original")
    pair.told["withheld"] = ["/token"]
    with ExitStack() as stack:
        source = stack.enter_context(pair.end("send"))
        stack.callback(os.close, folder := os.open(pair.target, os.O_RDONLY))
        run = SyncPass(source, LocalEndpoint(folder, sends=False), lambda sent: None, delete=True, owner=None)
        assert not run.run(last=True, flush=False).left_out
        assert run.secrets == {"token", "twin"}
        with pytest.raises(FileOperationError, match="is a secret"):
            source.call(list[Any], "read", [["twin", 0, 7, False]])
    assert {path.name: path.read_text() for path in pair.target.iterdir()} == {
        "token": "original",
        "data": "mounted",
    }


def test_sockets_and_setuid_bits_are_left_out_and_named(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(pair.source)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    (pair.source / "su").touch()
    (pair.source / "su").chmod(0o6755)
    assert pair.run().left_out == {"sockets and devices": 1, "setuid and setgid bits of files": 1}
    assert [(one.name, stat.S_IMODE(one.stat().st_mode)) for one in pair.target.iterdir()] == [("su", 0o755)]
    assert pair.compared == (True, True)


def test_the_last_pass_reads_only_changed_files_and_sends_only_changed_blocks(pair: Pair) -> None:
    randomly = random.Random(2)
    for number in range(300):
        (pair.source / f"file-{number}").write_bytes(randomly.randbytes(50_000))
    (pair.source / "table").write_bytes(randomly.randbytes(10 * MIB))
    total = pair.run().total_bytes
    for number in range(3):
        (pair.source / f"file-{number}").write_bytes(randomly.randbytes(50_000))
    for page in randomly.sample(range(1_280), 12):
        overwrite(pair.source / "table", page * BLOCK_BYTES + 5, b"a new row")
    tally = pair.run(last=True)
    assert pair.equal()
    assert (tally.read_bytes, tally.sent_bytes) == (150_000 + 10 * MIB, 150_000 + 12 * BLOCK_BYTES)
    assert pair.received < total * 0.02


def test_a_pass_that_was_killed_does_not_send_again_what_has_arrived(pair: Pair) -> None:
    (pair.source / "large").write_bytes(random.Random(3).randbytes(20 * MIB))
    arrived = []

    def dies(sent: int) -> None:
        arrived.append(sent)
        raise SystemExit

    with pytest.raises(SystemExit):
        pair.run(dies)
    assert 0 < arrived[0] == 20 * MIB - pair.run().sent_bytes
    assert pair.equal()


def test_pass_without_its_cache_rehashes_but_sends_nothing(pair: Pair) -> None:
    fill_folder(pair.source)
    pair.run()
    (pair.folder / "known").write_bytes(b"half a key")
    assert pair.run().sent_bytes == 0
    assert pair.run().read_bytes == 0


def test_a_change_that_keeps_size_and_time_is_found_at_either_end(pair: Pair) -> None:
    (pair.source / "a").write_bytes(b"before")
    pair.run()
    for folder in (pair.source, pair.target):
        status = (folder / "a").stat()
        overwrite(folder / "a", 0, folder.name.encode())
        os.utime(folder / "a", ns=(status.st_atime_ns, status.st_mtime_ns))
        assert pair.run().sent_bytes == 6
        assert pair.equal()


def test_a_file_that_has_just_changed_is_read_again_because_its_clock_may_not_tick(tmp_path: Path) -> None:
    pair = Pair(tmp_path, patient=True)
    with pair.end("send") as source, pair.end("receive") as target:
        known = EqualFilesCache(tmp_path / "known", "boots")
        (pair.source / "a").write_bytes(b"new")
        reads = [
            TransferPass(source, target, known, lambda sent: None).run(last=False).read_bytes
            for _ in range(2)
        ]
    assert reads == [3, 3]


def test_a_write_to_a_mapped_page_is_found(pair: Pair) -> None:
    (pair.source / "map").write_bytes(bytes(4_096))
    with (pair.source / "map").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
        pages[0] = 1
        pair.run()
        pages[1] = 2
    pair.run(last=True)
    assert pair.equal()


def test_a_file_that_changes_during_a_pass_is_noticed_and_sent_by_the_next(pair: Pair) -> None:
    (pair.source / "large").write_bytes(random.Random(4).randbytes(10 * MIB))
    tally = pair.run(lambda sent: overwrite(pair.source / "large", 0, os.urandom(8)))
    assert tally.unsteady and not pair.compared[0]
    assert pair.run().sent_bytes == BLOCK_BYTES
    assert pair.equal()


def shuffled(root: Path, randomly: random.Random) -> None:
    """Make one random change. Few names make it likely that one becomes another kind of thing."""
    folders = [root, *(Path(folder, name) for folder, names, _ in os.walk(root) for name in names)]
    path = randomly.choice([one for one in folders if not one.is_symlink()]) / randomly.choice(
        ["a", "a.b", "b", "c"]
    )
    files = [one for one in root.rglob("*") if one.is_file() and not one.is_symlink()]
    what = randomly.choice(["folder", "folder", "file", "file", "hard", "link", "gone", "edit", "edit"])
    if what == "edit" and files:
        file = randomly.choice(sorted(files))
        os.truncate(file, randomly.choice([0, 100, 20_000, 3 * MIB]))
        overwrite(file, randomly.choice([0, 2 * MIB]), randomly.randbytes(randomly.choice([0, 9_000])))
        return
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)
    if what == "folder":
        path.mkdir(randomly.choice([0o700, 0o755]))
    elif what == "file":
        path.write_bytes(randomly.randbytes(randomly.choice([0, 10, 30_000])))
    elif what == "link":
        path.symlink_to(randomly.choice(["../gone", "/gone"]))
    elif what == "hard" and (left := sorted(one for one in files if one.is_file())):
        os.link(randomly.choice(left), path)


@pytest.mark.parametrize("seed", range(3))
def test_trees_end_equal_after_any_changes_before_and_during_a_pass(pair: Pair, seed: int) -> None:
    randomly = random.Random(seed)
    with pair.end("send") as source, pair.end("receive") as target, pytest.MonkeyPatch.context() as patch:
        patch.setattr("workers.transfers.passes.BATCH_STEPS", 3)
        known = EqualFilesCache(pair.folder / "known", "boots")
        for _ in range(12):
            for folder in (*[pair.source] * 12, *[pair.target] * 3):
                shuffled(folder, randomly)
            TransferPass(source, target, known, lambda sent: shuffled(pair.source, randomly)).run(last=True)
            TransferPass(source, target, known, lambda sent: None).run(last=True)
            pair.compared = verify_pass(source, target)
            assert pair.equal()


def test_copy_is_seeded_from_the_replaced_files_without_changing_them(pair: Pair) -> None:
    base = pair.folder / "base"
    fill_folder(base)
    fill_folder(pair.source)
    before = describe_folder(base)
    (pair.source / "-rf").write_bytes(b"changed")
    pair.told["base"] = str(base)
    with pair.end("receive") as target:
        target.call(type(None), "clone")
    assert pair.run().sent_bytes == 7
    assert pair.equal() and describe_folder(base) == before


def test_copy_stops_at_its_quota_even_across_several_connections(pair: Pair) -> None:
    pair.told["room"] = [2 * MIB, "the quota"]
    (pair.source / "large").write_bytes(b"1" * 69 * MIB)
    with pytest.raises(FileOperationError, match="does not fit: the quota"):
        pair.run()
    assert sum(one.stat().st_blocks * 512 for one in pair.target.iterdir()) <= 2 * MIB
    # The node has not measured these yet, so the room that it tells is too large.
    (pair.target / "a").write_bytes(data := b"1" * 10 * MIB)
    (pair.source / "a").write_bytes(data)
    pair.told["room"][0] = 75 * MIB
    with pytest.raises(FileOperationError, match="does not fit"):
        pair.run()


def synced(pair: Pair, advanced: Callable[[TransferEndpoint], None] = lambda target: None) -> None:
    with pair.end("receive") as target, ExitStack() as stack:
        stack.callback(os.close, folder := os.open(pair.source, os.O_RDONLY))
        source = LocalEndpoint(folder, sends=True)
        SyncPass(source, target, lambda sent: advanced(target), delete=True, owner=None).run(
            last=True, flush=False
        )


def test_sync_sends_the_next_batch_before_the_previous_is_acknowledged(pair: Pair) -> None:
    (pair.source / "large").write_bytes(data := b"1" * 20 * MIB)
    owed: list[int] = []
    synced(pair, lambda target: owed.append(target._pending_count))
    assert (owed, (pair.target / "large").read_bytes() == data) == ([1, 1, 1], True)


@pytest.mark.parametrize("size", [3 * MIB, 20 * MIB])
def test_sync_reports_an_error_in_any_batch(pair: Pair, size: int) -> None:
    pair.told["room"] = [2 * MIB, "the quota"]
    (pair.source / "large").write_bytes(b"1" * size)
    with pytest.raises(FileOperationError, match="does not fit: the quota"):
        synced(pair)


def test_sync_leaves_no_zeroed_files_for_vanished_sources_and_copies_them_on_return(pair: Pair) -> None:
    (here := pair.source / "in").mkdir()
    (pair.target / "in").mkdir()
    (here / "large").write_bytes(b"1" * 10 * MIB)
    for name in ("new", "old"):
        (here / name).write_text("the source")
    os.link(here / "new", here / "other name")
    (pair.target / "in/old").write_text("before")
    synced(pair, lambda target: here.exists() and here.rename(pair.folder / "away"))
    assert {one.name: one.read_bytes()[:20] for one in (pair.target / "in").iterdir()} == {"old": b"before"}
    (pair.folder / "away").rename(here)
    synced(pair)
    assert describe_folder(pair.target / "in") == describe_folder(here)


def test_sync_resends_a_file_that_changed_with_the_same_mtime(pair: Pair) -> None:
    (large := pair.source / "large").write_bytes(b"1" * 10 * MIB)
    time_ns = large.stat().st_mtime_ns

    def change(target: TransferEndpoint) -> None:
        overwrite(large, 0, b"2")
        os.utime(large, ns=(time_ns, time_ns))

    synced(pair, change)
    synced(pair)
    assert (pair.target / "large").read_bytes()[:2] == b"21"


def test_sync_over_quota_removes_only_a_file_that_it_created(pair: Pair) -> None:
    pair.told |= {"act": "upload", "words": ["/"], "room": [2 * MIB, "the quota"]}
    (pair.target / "old").write_bytes(b"1" * 10)
    for name in ("new", "old"):
        (pair.source / name).write_bytes(b"1" * 5 * MIB)
        with pytest.raises(FileOperationError, match="does not fit: the quota"):
            synced(pair)
        assert [one.name for one in pair.target.iterdir()] == ["old"]
        (pair.source / name).unlink()
    assert (pair.target / "old").stat().st_blocks * 512 <= 2 * MIB


def test_only_one_program_writes_to_a_copy(pair: Pair) -> None:
    with ExitStack() as stack, pytest.raises(FileOperationError, match="another connection"):
        for _ in range(2):
            stack.enter_context(pair.end("receive"))


def entry(path: str, kind: str = "file", **more: Any) -> VolumeEntry:
    return VolumeEntry(path, kind, 0o6777, os.getuid(), os.getgid(), 0, **more)


@pytest.mark.parametrize(
    "step",
    [
        ("make", *entry("../outside/new")),
        ("make", *entry("/new")),
        ("make", *entry("door/new")),
        ("make", *entry("null", "device")),
        ("make", *entry("stolen", "hard", to="../outside/secret")),
        ("make", *entry("stolen", "hard", to="door/secret")),
        ("make", *entry("stolen", "hard", to="window")),
        ("make", *entry("window")),
        ("finish", *entry("window")),
        ("finish", *entry("door", "folder")),
        ("resize", "window", 0),
        ("write", "window", 0, 1, [[0, 1]], ""),
        ("write", "own", 0, 1, [[0, 1]], "another hash"),
        ("remove", "door/secret"),
        ("remove", ".."),
        ("remove", ""),
        ("remove", 7),
    ],
    ids=str,
)
def test_receiver_refuses_escaping_or_invalid_entries(pair: Pair, step: tuple[Any, ...]) -> None:
    outside = pair.folder / "outside"
    outside.mkdir()
    (outside / "secret").write_text("secret")
    (pair.target / "door").symlink_to(outside)
    (pair.target / "window").symlink_to(outside / "secret")
    (pair.target / "own").touch()
    before = describe_folder(outside)
    with pair.end("receive") as target, pytest.raises(FileOperationError, match="on receive: "):
        target.call(list[str], "change", [step], True, body=b"x")
    assert describe_folder(outside) == before
    assert sorted(one.name for one in pair.target.iterdir()) == ["door", "own", "window"]


def test_receiver_never_sets_a_setuid_bit(pair: Pair) -> None:
    with pair.end("receive") as target:
        target.call(list[str], "change", [("make", *entry("su")), ("finish", *entry("su"))], True)
    assert stat.S_IMODE((pair.target / "su").stat().st_mode) == 0o777


def test_a_sender_follows_no_link_and_changes_nothing(pair: Pair) -> None:
    (pair.source / "window").symlink_to(__file__)
    (pair.source / "door").symlink_to(Path(__file__).parent)
    with pair.end("send") as source:
        pieces = [(path, 0, 100, False) for path in ("window", f"door/{Path(__file__).name}")]
        assert source.call(list[None], "read", pieces) == ([None, None], b"")
        with pytest.raises(FileOperationError, match="cannot be used"):
            source.call(list[str], "change", [("remove", "window")], True)


class Played:
    """The terminal of a site that answers with these bytes, whatever it is asked."""

    def __init__(self, *answers: bytes) -> None:
        self._answers = [
            encode_transfer_frame({"is": [True, "", ""]}),
            encode_transfer_frame({"is": None}),
            *answers,
        ]

    def read(self) -> tuple[str, bytes] | None:
        return ("stdout", self._answers.pop(0)) if self._answers else None

    def write(self, data: bytes) -> None:
        pass


def listed(*entries: VolumeEntry) -> bytes:
    return encode_transfer_frame({"is": [entry("", "folder"), *entries]})


END = encode_transfer_frame({"is": []})


@pytest.mark.parametrize(
    "answers",
    [
        [END],
        [listed(entry("../up")), END],
        [listed(entry("b"), entry("a")), END],
        [listed(entry("a", "link", to="/etc"), entry("a/passwd")), END],
        [listed(entry("a", size=-1)), END],
        [listed(entry("a", "device")), END],
        [listed(entry("a", size=1)), END, encode_transfer_frame({"is": [[[[0, 9]], "", ""]]}, b"123456789")],
        [encode_transfer_frame({"is": "text"})],
        [encode_transfer_frame([])],
        [LENGTHS.pack(BYTES_MAX + 1, 0)],
        [LENGTHS.pack(4, 0) + b"junk"],
    ],
    ids=range(11),
)
def test_malformed_source_data_ends_the_pass_before_anything_is_written(
    pair: Pair, answers: list[bytes]
) -> None:
    source = TransferEndpoint(Played(*answers), "there", lambda: None)  # type: ignore[arg-type]
    source.read_greeting()
    with pair.end("receive") as target, pytest.raises(FileOperationError) as raised:
        TransferPass(source, target, EqualFilesCache(pair.folder / "known", ""), lambda sent: None).run(
            last=False
        )
    assert raised.value.code == "malformed"
    assert not list(pair.target.iterdir())
