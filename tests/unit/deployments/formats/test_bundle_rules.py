"""Travelling files: names survive as bytes, nothing leads out of the folder, and what is too much is named."""

import posixpath
from dataclasses import replace

import pytest
from blake3 import blake3
from hypothesis import assume, given
from hypothesis import strategies as st

from deployments.formats.bundle import (
    Bundle,
    batch_chunk_digests,
    compute_chunk_digest,
    decode_chunk_frames,
    encode_chunk_frames,
    split_into_chunks,
    split_into_lines,
)
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    BundleEntry,
    InvalidBundleError,
    describe_link_escape,
    validate_entry_stream,
)

TOP = BundleEntry(b".", FOLDER, 0o755)
ROOM = {"most": 100, "most_bytes": 1 << 40}
NAMES = st.binary(min_size=1, max_size=12).filter(
    lambda name: name not in (b".", b"..") and not set(name) & {0, ord("/")}
)
PATHS = st.lists(NAMES, min_size=1, max_size=4).map(b"/".join)
TARGETS = st.lists(st.one_of(NAMES, st.just(b".."), st.just(b"."), st.just(b"")), min_size=1, max_size=6)


def file(path: bytes, size: int = 0) -> BundleEntry:
    count = -(-size // BUNDLE_CHUNK_BYTES)
    return BundleEntry(
        path, FILE, 0o644, size, tuple(compute_chunk_digest(b"%d" % number) for number in range(count))
    )


@given(PATHS, st.integers(0, 0o777), st.integers(0, 3 * BUNDLE_CHUNK_BYTES))
def test_bundle_entry_survives_a_json_line_round_trip(path: bytes, mode: int, size: int) -> None:
    entry = replace(file(path, size), mode=mode)
    line = entry.to_json_line()
    assert line.count(b"\n") == 1 and line.isascii()
    assert BundleEntry.parse(line) == entry


@pytest.mark.parametrize("name", ["ë".encode(), b"a\nb", b"\xff\xfe", "😀".encode(), b'"\\', b"\xed\xb2\x80"])
def test_file_names_round_trip_as_raw_bytes(name: bytes) -> None:
    assert BundleEntry.parse(file(name).to_json_line()).path == name
    link = BundleEntry(b"to", LINK, to=name)
    assert BundleEntry.parse(link.to_json_line()) == link


@pytest.mark.parametrize("path", ["..", "../a", "a/../../b", "/etc/passwd", "a//b", "a/.", "a/", "", "a\0b"])
def test_no_path_leaves_the_folder(path: str) -> None:
    with pytest.raises(InvalidBundleError, match="no path inside|no file"):
        BundleEntry.parse(file(path.encode()).to_json_line())


@given(PATHS, TARGETS)
def test_no_link_leaves_the_folder(path: bytes, steps: list[bytes]) -> None:
    to = b"/".join(steps)
    depth = path.count(b"/")
    if not describe_link_escape(to, depth):
        inside = posixpath.normpath(posixpath.join(b"/top", posixpath.dirname(path), to))
        assert (inside + b"/").startswith(b"/top/")


def test_symlink_cannot_escape_the_folder_through_another_symlink() -> None:
    # `short` leads two folders up, so what seems to be `a/b/x` would be outside.
    assert describe_link_escape(b"short/../../x", 3)
    assert not describe_link_escape(b"../../a/b", 2)
    assert describe_link_escape(b"/etc", 5) and describe_link_escape(b"", 1)


@given(st.lists(PATHS, max_size=12))
def test_entries_must_be_sorted_with_folders_first_and_no_duplicates(paths: list[bytes]) -> None:
    files = {path: file(path) for path in paths}
    folders = {
        b"/".join(path.split(b"/")[:depth]) for path in paths for depth in range(1, path.count(b"/") + 1)
    }
    assume(not folders & files.keys())
    entries = [*files.values(), *(BundleEntry(path, FOLDER, 0o700) for path in folders)]
    entries.sort(key=lambda entry: entry.path_segments)
    assert list(validate_entry_stream([TOP, *entries], **ROOM)) == [TOP, *entries]
    if entries:
        with pytest.raises(InvalidBundleError, match="out of order"):
            list(validate_entry_stream([TOP, *entries, entries[-1]], **ROOM))


def test_root_folder_must_be_the_first_entry() -> None:
    with pytest.raises(InvalidBundleError, match="before the folder"):
        list(validate_entry_stream([BundleEntry(b"x", LINK, to=b"y"), TOP], **ROOM))


def test_entry_below_a_symlink_is_refused() -> None:
    link = BundleEntry(b"a", LINK, to=b"b")
    with pytest.raises(InvalidBundleError, match="lies in no folder"):
        list(validate_entry_stream([TOP, link, file(b"a/passwd")], **ROOM))


def test_exceeded_file_or_byte_limit_is_named_in_the_error() -> None:
    with pytest.raises(InvalidBundleError, match="more than 2 files"):
        list(validate_entry_stream([TOP, file(b"a"), file(b"b")], most=2, most_bytes=9))
    with pytest.raises(InvalidBundleError, match="more than 9 bytes"):
        list(validate_entry_stream([TOP, file(b"a", 10)], most=2, most_bytes=9))


def test_single_file_bundle_has_no_other_entries() -> None:
    assert list(validate_entry_stream([file(b"a")], **ROOM)) == [file(b"a")]
    with pytest.raises(InvalidBundleError):
        list(validate_entry_stream([file(b"a"), file(b"b")], **ROOM))


@given(st.lists(st.binary(max_size=30), max_size=9), st.integers(1, 50))
def test_lines_are_reassembled_from_arbitrary_chunks(texts: list[bytes], cut: int) -> None:
    texts = [text.replace(b"\n", b"") for text in texts]
    whole = b"".join(text + b"\n" for text in texts)
    assert list(split_into_lines(whole[at : at + cut] for at in range(0, len(whole), cut))) == texts


def test_bundle_is_read_in_chunks_and_must_match_its_digest() -> None:
    entries = [TOP, *(file(b"%05d" % number, number) for number in range(1, 5_000))]
    parts = {
        compute_chunk_digest(part): part
        for part in split_into_chunks(entry.to_json_line() for entry in entries)
    }
    assert len(parts) > 1 and max(map(len, parts.values())) == BUNDLE_CHUNK_BYTES
    bundle = Bundle(FOLDER, len(entries), sum(entry.size for entry in entries), tuple(parts))
    assert bundle.digest == blake3(bundle.document()).hexdigest()
    again = Bundle.parse(bundle.document())
    room = {"most": 5_000, "most_bytes": 1 << 40}
    assert list(again.read_entries(parts.__getitem__, **room)) == entries
    for wrong in (replace(bundle, size=3), replace(bundle, type=FILE), replace(bundle, list=bundle.list[:1])):
        with pytest.raises(InvalidBundleError):
            list(wrong.read_entries(parts.__getitem__, **room))


@given(st.lists(st.binary(max_size=300), max_size=5), st.integers(1, 9))
def test_chunk_frames_round_trip_and_truncation_is_detected(parts: list[bytes], cut: int) -> None:
    body = encode_chunk_frames(parts)
    assert decode_chunk_frames(body) == parts
    if parts:
        with pytest.raises(InvalidBundleError, match="ends in the middle"):
            decode_chunk_frames(body[: -min(cut, len(parts[-1]) + 3)])


@given(st.lists(st.integers(0, BUNDLE_CHUNK_BYTES), max_size=30))
def test_each_group_of_chunks_fits_into_a_message(sizes: list[int]) -> None:
    named = [(str(number), size) for number, size in enumerate(sizes)]
    groups = list(batch_chunk_digests(named))
    assert [name for group in groups for name in group] == [name for name, _ in named]
    for group in groups:
        # Base64, quotes and commas; a message has at most 1 MiB.
        assert sum(-(-sizes[int(name)] // 3) * 4 + 4 for name in group) < 800_000


@pytest.mark.parametrize(
    "line", [b"", b"[]", b"null", b'{"path": "a"}', b'{"path": 1, "type": "file"}', b"\xff"]
)
def test_malformed_entry_or_bundle_is_refused(line: bytes) -> None:
    with pytest.raises(InvalidBundleError):
        BundleEntry.parse(line)
    with pytest.raises(InvalidBundleError):
        Bundle.parse(line)
