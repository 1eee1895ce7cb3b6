"""Travelling files: names survive as bytes, nothing leads out of the folder, and what is too much is named."""

from __future__ import annotations

import posixpath
from dataclasses import replace

import pytest
from blake3 import blake3
from hypothesis import assume, given
from hypothesis import strategies as st

from deployments.spec.formats.bundle import Bundle, batches, digest_of, framed, lines, pieces, unframed
from deployments.spec.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    Entry,
    Unfit,
    checked,
    leaves,
)

TOP = Entry(b".", FOLDER, 0o755)
ROOM = {"most": 100, "most_bytes": 1 << 40}
NAMES = st.binary(min_size=1, max_size=12).filter(
    lambda name: name not in (b".", b"..") and not set(name) & {0, ord("/")}
)
PATHS = st.lists(NAMES, min_size=1, max_size=4).map(b"/".join)
TARGETS = st.lists(st.one_of(NAMES, st.just(b".."), st.just(b"."), st.just(b"")), min_size=1, max_size=6)


def file(path: bytes, size: int = 0) -> Entry:
    count = -(-size // BUNDLE_CHUNK_BYTES)
    return Entry(path, FILE, 0o644, size, tuple(digest_of(b"%d" % number) for number in range(count)))


@given(PATHS, st.integers(0, 0o777), st.integers(0, 3 * BUNDLE_CHUNK_BYTES))
def test_an_entry_survives_as_a_line(path: bytes, mode: int, size: int) -> None:
    entry = replace(file(path, size), mode=mode)
    line = entry.line()
    assert line.count(b"\n") == 1 and line.isascii()
    assert Entry.parse(line) == entry


@pytest.mark.parametrize("name", ["ë".encode(), b"a\nb", b"\xff\xfe", "😀".encode(), b'"\\', b"\xed\xb2\x80"])
def test_names_are_bytes(name: bytes) -> None:
    assert Entry.parse(file(name).line()).path == name
    link = Entry(b"to", LINK, to=name)
    assert Entry.parse(link.line()) == link


@pytest.mark.parametrize("path", ["..", "../a", "a/../../b", "/etc/passwd", "a//b", "a/.", "a/", "", "a\0b"])
def test_no_path_leaves_the_folder(path: str) -> None:
    with pytest.raises(Unfit, match="no path inside|no file"):
        Entry.parse(file(path.encode()).line())


@given(PATHS, TARGETS)
def test_no_link_leaves_the_folder(path: bytes, steps: list[bytes]) -> None:
    to = b"/".join(steps)
    depth = path.count(b"/")
    if not leaves(to, depth):
        inside = posixpath.normpath(posixpath.join(b"/top", posixpath.dirname(path), to))
        assert (inside + b"/").startswith(b"/top/")


def test_a_link_cannot_leave_through_another_one() -> None:
    # `short` leads two folders up, so what seems to be `a/b/x` would be outside.
    assert leaves(b"short/../../x", 3)
    assert not leaves(b"../../a/b", 2)
    assert leaves(b"/etc", 5) and leaves(b"", 1)


@given(st.lists(PATHS, max_size=12))
def test_folders_come_before_their_content_and_no_path_twice(paths: list[bytes]) -> None:
    files = {path: file(path) for path in paths}
    folders = {
        b"/".join(path.split(b"/")[:depth]) for path in paths for depth in range(1, path.count(b"/") + 1)
    }
    assume(not folders & files.keys())
    entries = [*files.values(), *(Entry(path, FOLDER, 0o700) for path in folders)]
    entries.sort(key=lambda entry: entry.steps)
    assert list(checked([TOP, *entries], **ROOM)) == [TOP, *entries]
    if entries:
        with pytest.raises(Unfit, match="out of order"):
            list(checked([TOP, *entries, entries[-1]], **ROOM))


def test_the_folder_itself_comes_first() -> None:
    with pytest.raises(Unfit, match="before the folder"):
        list(checked([Entry(b"x", LINK, to=b"y"), TOP], **ROOM))


def test_nothing_is_written_through_a_link() -> None:
    link = Entry(b"a", LINK, to=b"b")
    with pytest.raises(Unfit, match="lies in no folder"):
        list(checked([TOP, link, file(b"a/passwd")], **ROOM))


def test_what_is_too_much_is_named() -> None:
    with pytest.raises(Unfit, match="more than 2 files"):
        list(checked([TOP, file(b"a"), file(b"b")], most=2, most_bytes=9))
    with pytest.raises(Unfit, match="more than 9 bytes"):
        list(checked([TOP, file(b"a", 10)], most=2, most_bytes=9))


def test_a_single_file_is_alone() -> None:
    assert list(checked([file(b"a")], **ROOM)) == [file(b"a")]
    with pytest.raises(Unfit):
        list(checked([file(b"a"), file(b"b")], **ROOM))


@given(st.lists(st.binary(max_size=30), max_size=9), st.integers(1, 50))
def test_lines_survive_any_cut(texts: list[bytes], cut: int) -> None:
    texts = [text.replace(b"\n", b"") for text in texts]
    whole = b"".join(text + b"\n" for text in texts)
    assert list(lines(whole[at : at + cut] for at in range(0, len(whole), cut))) == texts


def test_a_bundle_is_read_part_by_part_and_must_match() -> None:
    entries = [TOP, *(file(b"%05d" % number, number) for number in range(1, 5_000))]
    parts = {digest_of(part): part for part in pieces(entry.line() for entry in entries)}
    assert len(parts) > 1 and max(map(len, parts.values())) == BUNDLE_CHUNK_BYTES
    bundle = Bundle(FOLDER, len(entries), sum(entry.size for entry in entries), tuple(parts))
    assert bundle.digest == blake3(bundle.document()).hexdigest()
    again = Bundle.parse(bundle.document())
    room = {"most": 5_000, "most_bytes": 1 << 40}
    assert list(again.read(parts.__getitem__, **room)) == entries
    for wrong in (replace(bundle, size=3), replace(bundle, type=FILE), replace(bundle, list=bundle.list[:1])):
        with pytest.raises(Unfit):
            list(wrong.read(parts.__getitem__, **room))


@given(st.lists(st.binary(max_size=300), max_size=5), st.integers(1, 9))
def test_parts_survive_in_one_body_and_a_cut_is_seen(parts: list[bytes], cut: int) -> None:
    body = framed(parts)
    assert unframed(body) == parts
    if parts:
        with pytest.raises(Unfit, match="ends in the middle"):
            unframed(body[: -min(cut, len(parts[-1]) + 3)])


@given(st.lists(st.integers(0, BUNDLE_CHUNK_BYTES), max_size=30))
def test_each_group_of_parts_fits_into_a_message(sizes: list[int]) -> None:
    named = [(str(number), size) for number, size in enumerate(sizes)]
    groups = list(batches(named))
    assert [name for group in groups for name in group] == [name for name, _ in named]
    for group in groups:
        # Base64, quotes and commas; a message has at most 1 MiB.
        assert sum(-(-sizes[int(name)] // 3) * 4 + 4 for name in group) < 800_000


@pytest.mark.parametrize(
    "line", [b"", b"[]", b"null", b'{"path": "a"}', b'{"path": 1, "type": "file"}', b"\xff"]
)
def test_what_is_no_entry_is_refused(line: bytes) -> None:
    with pytest.raises(Unfit):
        Entry.parse(line)
    with pytest.raises(Unfit):
        Bundle.parse(line)
