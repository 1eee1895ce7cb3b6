"""The entries of a travelling folder, each a line of JSON, and the rules that keep them inside the folder.

    {"path": ".", "type": "folder", "mode": 493}
    {"path": "current", "type": "link", "to": "v2"}
    {"path": "v2", "type": "folder", "mode": 493}
    {"path": "v2/app.yml", "type": "file", "mode": 420, "size": 5, "parts": ["2cf24d.."], "in": ["9f86d0..", 120]}

Small files share a chunk: `in` has its name, and where the file begins in it. Names are bytes. A byte that is not UTF-8
is written as a lone surrogate, as Python does. A single file has one entry. An entry may say when it was `modified`, in
seconds since 1970, such as "1700000000.25", and its `owner` is [uid, gid].

No link leads out of the folder. Only containers may need such a link, so a folder of a build or of results lists them
apart, as `"links": {"site": "/etc/available/site"}`.
"""

import heapq
import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import groupby, repeat
from json.encoder import encode_basestring_ascii as quoted
from typing import Any, Final

from capabilities.rules.refusal import Refusal

FILE, FOLDER, LINK = "file", "folder", "link"
ROOT: Final = b"."
# With base64 and its envelope, a chunk fits into a message of 1 MiB. All sites must use the same size.
BUNDLE_CHUNK_BYTES: Final = 524_288
NAME_MAX, PATH_MAX = 255, 3_000
MODE_MAX: Final = 0o777
ID_MAX: Final = (1 << 31) - 1  # the highest uid or gid that the engine takes
SIZE_MAX: Final = 1 << 50
# Files up to this size may share a chunk.
SMALL_BYTES: Final = BUNDLE_CHUNK_BYTES // 4
TIME: Final = re.compile(r"[0-9]{1,10}(\.[0-9]{1,9})?", re.ASCII)
NS: Final = 10**9
DIGEST: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)
# Any name but `.` and `..`.
_NAME: Final = re.compile(rb"(?!\.\.?(?:/|\Z))[^/\0]{1,%d}" % NAME_MAX)
_PATH: Final = re.compile(rb"%b(?:/%b)*" % (_NAME.pattern, _NAME.pattern))


class InvalidBundleError(Refusal):
    """An entry, or what it belongs to, breaks a rule. The text says which one, and where."""

    def __init__(self, detail: str, *, status: int = 400) -> None:
        super().__init__("unfit_files", detail, status=status)


@dataclass(frozen=True, slots=True)
class BundleEntry:
    """A file, folder or link. `chunks` has the digest of each chunk of a file, `to` the target of a link.

    `within`: the shared chunk that holds a small file, and where it begins. It says nothing about the file itself.
    `modified`: its time as `TIME` has it; empty if it gets the time of its arrival.
    `owner`: its uid and gid; None if the node chooses them.
    Entries that differ only in these three are equal.
    `links`: the names and targets of the links in a folder that lead out; see `include_external_links`.
    """

    path: bytes
    type: str
    mode: int = 0
    size: int = 0
    chunks: tuple[str, ...] = ()
    to: bytes = b""
    within: tuple[str, int] | None = field(default=None, compare=False)
    modified: str = field(default="", compare=False)
    links: tuple[tuple[bytes, bytes], ...] = ()
    owner: tuple[int, int] | None = field(default=None, compare=False)

    @property
    def path_segments(self) -> tuple[bytes, ...]:
        """The names on the way to it, from the folder that travels; none for that folder itself."""
        return () if self.path == ROOT else tuple(self.path.split(b"/"))

    def copy_to(self, path: bytes) -> BundleEntry:
        """Return it with another path. `replace` takes several times as long, and this is done for each file."""
        return BundleEntry(
            path,
            self.type,
            self.mode,
            self.size,
            self.chunks,
            self.to,
            self.within,
            self.modified,
            self.links,
            self.owner,
        )

    def to_json_line(self, *, with_owner: bool = True) -> bytes:
        """Return the line that describes it."""
        # A folder may have a hundred thousand files, and a dictionary for each would take several times as long.
        json_text = f'{{"path":{quoted(decode_file_name(self.path))},"type":"{self.type}"'
        json_text += (
            f',"to":{quoted(decode_file_name(self.to))}' if self.type == LINK else f',"mode":{self.mode}'
        )
        if self.type == FILE:
            chunks = ",".join(f'"{chunk}"' for chunk in self.chunks)
            json_text += f',"size":{self.size},"parts":[{chunks}]'
            if self.within:
                json_text += f',"in":["{self.within[0]}",{self.within[1]}]'
        if self.modified:
            json_text += f',"modified":"{self.modified}"'
        if self.links:
            pairs = ",".join(
                f"{quoted(decode_file_name(name))}:{quoted(decode_file_name(to))}" for name, to in self.links
            )
            json_text += f',"links":{{{pairs}}}'
        if self.owner and with_owner:
            json_text += f',"owner":[{self.owner[0]},{self.owner[1]}]'
        return f"{json_text}}}\n".encode()

    @classmethod
    def parse(cls, line: bytes) -> BundleEntry:
        """Return the entry of a line; raise InvalidBundleError if it is none."""
        try:
            document = json.loads(line)
        except (ValueError, RecursionError) as error:
            raise _build_no_entry_error(error) from None
        return cls.from_document(document)

    @classmethod
    def from_document(cls, document: Any) -> BundleEntry:
        """Return the entry of a line's JSON value; raise InvalidBundleError if it is none."""
        try:
            kind = document["type"]
            entry = cls(
                path=_encode_file_name(document["path"]),
                type=kind,
                mode=0 if kind == LINK else document["mode"],
                size=document["size"] if kind == FILE else 0,
                chunks=tuple(document["parts"]) if kind == FILE else (),
                to=_encode_file_name(document["to"]) if kind == LINK else b"",
                within=tuple(document["in"]) if "in" in document else None,
                modified=document.get("modified", ""),
                links=tuple(
                    (_encode_file_name(name), _encode_file_name(to))
                    for name, to in document.get("links", {}).items()
                ),
                owner=tuple(document["owner"]) if "owner" in document else None,
            )
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            raise _build_no_entry_error(error) from None
        entry.validate()
        return entry

    def validate(self) -> None:
        """Raise InvalidBundleError if the entry alone breaks a rule."""
        is_root = self.path == ROOT
        if len(self.path) > PATH_MAX or not (is_root or _PATH.fullmatch(self.path)):
            raise InvalidBundleError(f"{quote_file_name(self.path)} is no path inside the folder")
        if self.type not in (FILE, FOLDER, LINK) or (is_root and self.type != FOLDER):
            raise InvalidBundleError(f"{quote_file_name(self.path)} is no file, folder or link")
        if self.modified != "" and not (isinstance(self.modified, str) and TIME.fullmatch(self.modified)):
            raise InvalidBundleError(f"{quote_file_name(self.path)} has no valid time")
        for name, to in self.links:
            if not (self.type == FOLDER and _NAME.fullmatch(name) and is_target(to)):
                raise InvalidBundleError(
                    f"{quote_file_name(self.path)} has a link without a valid name or target"
                )
        if self.owner is not None and not _is_owner(*self.owner):
            raise InvalidBundleError(f"{quote_file_name(self.path)} has no valid owner")
        if self.type == LINK:
            if reason := describe_link_escape(self.to, self.path.count(b"/")):
                raise InvalidBundleError(f"the link {quote_file_name(self.path)} {reason}")
            return
        if not _is_count(self.mode, MODE_MAX):
            raise InvalidBundleError(f"{quote_file_name(self.path)} has no valid mode")
        if self.type == FILE:
            count = -(-self.size // BUNDLE_CHUNK_BYTES) if _is_count(self.size, SIZE_MAX) else -1
            if len(self.chunks) != count or not all(map(is_digest, self.chunks)):
                raise InvalidBundleError(f"the chunks of {quote_file_name(self.path)} do not match its size")
        if self.within is not None and not self._is_within(*self.within):
            raise InvalidBundleError(f"{quote_file_name(self.path)} lies in no shared chunk")

    def _is_within(self, digest: object = None, at: object = None, *more: object) -> bool:
        """Say whether a small file can lie in a shared chunk in this way."""
        return (
            0 < self.size <= SMALL_BYTES
            and is_digest(digest)
            and _is_count(at, BUNDLE_CHUNK_BYTES - self.size)
            and not more
        )


def _build_no_entry_error(error: Exception) -> InvalidBundleError:
    return InvalidBundleError(f"no entry of a folder: {type(error).__name__}: {error}"[:200])


def describe_link_escape(to: bytes, depth: int) -> str:
    """Say why a link that lies `depth` folders deep may lead out of the folder; empty if it cannot.

    `..` counts only at the beginning: behind the name of another link it could lead anywhere.
    """
    steps = [step for step in to.split(b"/") if step not in (b"", b".")]
    up = next((index for index, step in enumerate(steps) if step != b".."), len(steps))
    if not is_target(to):
        return "has no valid target"
    if to.startswith(b"/") or up > depth or b".." in steps[up:]:
        return f"leads out of the folder, to {quote_file_name(to)}"
    return ""


def is_target(to: bytes) -> bool:
    """Say whether a link can have this target."""
    return 0 < len(to) <= PATH_MAX and b"\0" not in to and max(map(len, to.split(b"/"))) <= NAME_MAX


def include_external_links(entries: Iterable[BundleEntry]) -> list[BundleEntry]:
    """Return the entries, and among them the links that their folders list apart."""
    by_path: dict[tuple[bytes, ...], BundleEntry] = {}
    for entry in entries:
        # An entry of the same name comes later and replaces the link, so nothing ever lies behind a link.
        by_path[entry.path_segments] = replace(entry, links=()) if entry.links else entry
        for name, to in entry.links:
            by_path[*entry.path_segments, name] = BundleEntry(
                b"/".join((*entry.path_segments, name)), LINK, to=to
            )
    return [by_path[steps] for steps in sorted(by_path)]


def validate_entry_stream(
    entries: Iterable[BundleEntry], *, most: int, most_bytes: int, after: BundleEntry | None = None
) -> Iterator[BundleEntry]:
    """Yield the entries, and raise InvalidBundleError as soon as one breaks a rule of the whole.

    The order is that of the paths, name by name. So each folder comes before its content, and no path comes twice.
    `after`: they continue the valid list of a folder, which has ended with this entry.
    """
    last = after.path_segments if after else None
    depth = len(after.path_segments) + (after.type == FOLDER) if after else 0
    folders = [(last or ())[:length] for length in range(depth)]
    count = size = 0
    single = False
    for entry in entries:
        steps = entry.path_segments
        if last is not None and (single or steps <= last):
            raise InvalidBundleError(f"{quote_file_name(entry.path)} is out of order")
        if last is None:
            single = entry.type == FILE and len(steps) == 1
            if steps and not single:
                raise InvalidBundleError(
                    f"{quote_file_name(entry.path)} comes before the folder that travels"
                )
        while folders and folders[-1] != steps[: len(folders[-1])]:
            folders.pop()
        if steps and not single and (not folders or folders[-1] != steps[:-1]):
            raise InvalidBundleError(f"{quote_file_name(entry.path)} lies in no folder")
        if entry.type == FOLDER:
            folders.append(steps)
        count, size, last = count + 1 + len(entry.links), size + entry.size, steps
        require_within_bundle_limits(count, size, most, most_bytes)
        yield entry
    if last is None:
        raise InvalidBundleError("there is no entry")


def require_within_bundle_limits(count: int, size: int, most: int, most_bytes: int) -> None:
    """Raise InvalidBundleError if a bundle has too many entries or bytes."""
    if count > most:
        raise InvalidBundleError(f"there are more than {most} files and folders")
    if size > most_bytes:
        raise InvalidBundleError(f"the files have more than {most_bytes} bytes together")


def align_entries_by_path(*lists: Iterable[BundleEntry]) -> Iterator[list[BundleEntry | None]]:
    """Yield for each path what each list has there. All come in the usual order."""
    numbered = [zip(entries, repeat(number)) for number, entries in enumerate(lists)]
    merged = heapq.merge(*numbered, key=lambda pair: pair[0].path_segments)
    for _, pairs in groupby(merged, key=lambda pair: pair[0].path):
        by_list_index = {number: entry for entry, number in pairs}
        yield [by_list_index.get(number) for number in range(len(lists))]


def format_mtime(nanoseconds: int) -> str:
    """Return the time of a file as text, which JSON does not round. Tar's headers write it in the same way."""
    seconds, rest = divmod(min(max(nanoseconds, 0), 2**33 * NS - 1), NS)
    return f"{seconds}.{rest:09}".rstrip("0").rstrip(".")


def parse_mtime_ns(time: str) -> int:
    """Return the number of a time that matches `TIME`."""
    seconds, _, rest = time.partition(".")
    return min(int(seconds), 2**33) * NS + int(rest.ljust(9, "0"))


def is_same_mtime(first: str, second: str) -> bool:
    """Say whether two times may be the same. Archives and listings round them to seconds."""
    return abs(parse_mtime_ns(first or "0") - parse_mtime_ns(second or "0")) < NS


def is_digest(text: object) -> bool:
    """Say whether `text` is a digest: 64 hex digits in lower case."""
    return isinstance(text, str) and DIGEST.fullmatch(text) is not None


def decode_file_name(name: bytes) -> str:
    """Return a name as text from which its bytes can be had again."""
    return name.decode("utf-8", "surrogateescape")


def quote_file_name(name: bytes) -> str:
    """Return a name for messages: on one line, and not too long."""
    return repr(name[:200].decode("utf-8", "backslashreplace"))


def _encode_file_name(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _is_owner(uid: object = None, gid: object = None, *more: object) -> bool:
    return _is_count(uid, ID_MAX) and _is_count(gid, ID_MAX) and not more


def _is_count(value: object, maximum: int) -> bool:
    return type(value) is int and 0 <= value <= maximum
