"""Decides what `.dockerignore` and `.dmsignore` leave out of a folder, by Docker's rules.

Libraries for Git's rules differ in what `**` and exceptions mean. A regular expression for each pattern could take
exponential time, and a node also reads the patterns of strangers. So all patterns run together as one automaton, whose
states are the bits of a number.
"""

import posixpath
import re
import unicodedata
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Protocol

from capabilities.rules.refusal import Refusal
from capabilities.rules.text import decode_text_file, detect_encoding
from deployments.formats.entries import FOLDER, BundleEntry, decode_file_name

DMSIGNORE, DOCKERIGNORE = ".dmsignore", ".dockerignore"
IGNORE_MAX_BYTES: Final = 1 << 17
_TOKEN: Final = re.compile(r"\*\*/?|\[\^?(?:\\.|[^]\\])+\]|\\.|[^[\\]", re.DOTALL)
_RANGE: Final = re.compile(r"\\?(.)(?:-\\?(.))?", re.DOTALL)
_WINDOWS_SEPARATOR: Final = re.compile(r"(?<!\\)\\(?=[\w.])|(?<=\*\*)\\")
# `**/` is three steps: FOLDERS may skip the other two, ANY and a slash.
STAR, ANY, FOLDERS, END = "*", "**", "**/", ""

# Returns the content of a file of the folder; None if there is none.
FileReader = Callable[[str], bytes | None]


class IgnorePatterns:
    """The patterns of one file. Raises Refusal for one that Docker refuses, too.

    Docker's files are read exactly as Docker reads them. A `.dmsignore` is read however an editor has saved it.
    """

    def __init__(self, content: bytes, name: str) -> None:
        self.name = name
        if len(content) > IGNORE_MAX_BYTES:
            raise Refusal("invalid_ignore_file", f"{name} may have {IGNORE_MAX_BYTES >> 10} KiB")
        # The paths of the exceptions that have no wildcards.
        self.literal_exceptions: set[str] = set()
        self._steps: list[str] = []
        starts: list[int] = []
        of_exceptions: list[int] = []
        for number, line in _read_lines_leniently(content) if name == DMSIGNORE else _read_lines(content):
            if line.startswith("#") or not (text := line.strip()):
                continue
            starts.append(len(self._steps))
            self._steps += _compile_pattern(text, f"{name}, line {number}")
            if text.startswith("!"):
                of_exceptions += range(starts[-1], len(self._steps))
                if all(_is_letter(step) for step in self._steps[starts[-1] : -1]):
                    self.literal_exceptions.add("".join(step[-1] for step in self._steps[starts[-1] : -1]))
        self._stars, self._any, self._folders, self._last = (
            self._build_step_mask(kind.__eq__) for kind in (STAR, ANY, FOLDERS, END)
        )
        self._exceptions = self._build_bitmask(of_exceptions)
        self._start = self._skip_empty_wildcards(self._build_bitmask(starts))
        self._taking = lru_cache(1_024)(
            lambda letter: self._build_step_mask(lambda step: _accepts_letter(step, letter))
        )
        self._advance = lru_cache(4_096)(self._take_letter)
        self._inside = lru_cache(64)(self._enter_folder)

    def matches(self, path: str) -> bool:
        """Say whether the file or folder at `path` is left out."""
        folder, _, name = path.rpartition("/")
        return self._match_name(*self._inside(folder), name)[0]

    def has_exception_for(self, path: str) -> bool:
        """Say whether an exception names this very path."""
        folder, _, name = path.rpartition("/")
        if not self.has_exception_below(folder):
            return False
        return bool(self._match_name(*self._inside(folder), name)[1] & self._last & self._exceptions)

    def has_exception_below(self, folder: str) -> bool:
        """Say whether an exception could name something in a folder."""
        return bool(self._inside(folder)[0] & self._exceptions)

    def _enter_folder(self, folder: str) -> tuple[int, int]:
        """Return the state behind the slash of a folder, and the patterns that hold for all that is in it."""
        state, held = self._start, 0
        for name in folder.split("/") if folder else ():
            _, state, held = self._match_name(state, held, name)
            state = self._advance(state, "/")
        return state, held

    def _match_name(self, state: int, held: int, name: str) -> tuple[bool, int, int]:
        """Return whether a name is left out, the state behind it, and the patterns that hold from here on.

        The last pattern decides. Docker skips one that could not change the verdict so far, and then it does not hold
        for the content of a folder either.
        """
        for letter in name:
            state = self._advance(state, letter)
        left_out, matching_bits = False, state & self._last | held
        while matching_bits:
            bit = matching_bits & -matching_bits
            matching_bits ^= bit
            exception = bool(bit & self._exceptions)
            if bit & held or exception == left_out:
                held |= bit
                left_out = not exception
        return left_out, state, held

    def _take_letter(self, state: int, letter: str) -> int:
        staying = self._any if letter == "/" else self._any | self._stars
        return self._skip_empty_wildcards((state & self._taking(letter)) << 1 | state & staying)

    def _skip_empty_wildcards(self, state: int) -> int:
        """Add the steps behind wildcards that match nothing."""
        empty = self._stars | self._any | self._folders
        while (more := state | (state & empty) << 1 | (state & self._folders) << 3) != state:
            state = more
        return state

    def _build_step_mask(self, test: Callable[[str], bool]) -> int:
        return self._build_bitmask(number for number, step in enumerate(self._steps) if test(step))

    def _build_bitmask(self, numbers: Iterable[int]) -> int:
        mask = bytearray(len(self._steps) // 8 + 1)
        for number in numbers:
            mask[number // 8] |= 1 << number % 8
        return int.from_bytes(mask, "little")


def recode_as_utf8(content: bytes) -> bytes:
    """Return a file of patterns without byte order marks, and with a line feed for each line end.

    Bytes of an unknown encoding stay as they are, because a file's name may have them, too.
    """
    if not detect_encoding(content).startswith("utf-8"):
        content = decode_text_file(content, errors="replace").encode()
    # Null bytes are left by UTF-16 without a mark, which `>>` in PowerShell appends even to a file in UTF-8.
    # Ctrl-Z ends the files of old Windows tools.
    content = content.replace("\ufeff".encode(), b"").translate(None, b"\0\x1a")
    return b"\n".join(content.splitlines())


def _read_lines(content: bytes) -> Iterable[tuple[int, str]]:
    return enumerate(decode_file_name(content).removeprefix("\ufeff").split("\n"), 1)


def _read_lines_leniently(content: bytes) -> Iterator[tuple[int, str]]:
    """Yield each line with its number, once for each spelling that its author may have meant."""
    for number, line in enumerate(recode_as_utf8(content).split(b"\n"), 1):
        try:
            text = line.decode()
        except UnicodeDecodeError:
            yield number, decode_file_name(line)
            text = line.decode("cp1252", errors="replace")
        # macOS stores an accent apart from its letter.
        spellings = [text, unicodedata.normalize("NFC", text), unicodedata.normalize("NFD", text)]
        spellings += [_WINDOWS_SEPARATOR.sub("/", spelling) for spelling in spellings]
        for spelling in dict.fromkeys(spellings):
            yield number, spelling


def _compile_pattern(text: str, place: str) -> list[str]:
    """Return the steps of a pattern: wildcards, and what takes one letter."""
    body = text.removeprefix("!").strip()
    pattern = body and posixpath.normpath(body).lstrip("/")
    tokens: list[str] = []
    at = 0
    while token := _TOKEN.match(pattern, at):
        tokens.append(token[0])
        at = token.end()
    if (text.startswith("!") and not pattern) or at < len(pattern):
        hint = "close each `[`, write a letter behind each `\\`, and a pattern behind `!`"
        raise Refusal("invalid_ignore_file", f"{place}: {text[:80]!r} is no pattern", hint=hint)
    # `**` stands for whole folders, except at the end, and at the beginning before plain text.
    suffix = pattern.startswith("**") and not set(pattern[2:]) & set("*?[]\\")
    steps: list[str] = []
    for number, token_text in enumerate(tokens):
        if token_text == ANY and (suffix or number == len(tokens) - 1):
            steps.append(ANY)
        elif token_text not in (ANY, FOLDERS):
            steps.append(token_text)
        elif steps[-3:-2] != [FOLDERS]:
            steps += [FOLDERS, ANY, "/"]
    return [*steps, END]


def _is_letter(step: str) -> bool:
    return step not in (STAR, ANY, FOLDERS, "?") and not step.startswith("[")


def _accepts_letter(step: str, letter: str) -> bool:
    if step in (STAR, ANY, FOLDERS, END):
        return False
    if step == "?":
        return letter != "/"
    if not step.startswith("["):
        return step[-1] == letter
    ranges = _RANGE.findall(step[1:-1].removeprefix("^"))
    return any(first <= letter <= (last or first) for first, last in ranges) != step.startswith("[^")


class PathFilter(Protocol):
    """Says which files of a folder stay behind."""

    def matches(self, path: bytes) -> bool:
        """Say whether the file or folder at `path` stays behind, unless something in it travels."""

    def matches_all(self, path: bytes) -> bool:
        """Say whether a folder stays behind with everything in it."""


@dataclass(frozen=True, slots=True)
class IgnoreRules:
    """The files of a folder that stay behind: all that one of the ignore files names, except the paths in `keep`."""

    files: Sequence[IgnorePatterns] = ()
    keep: Collection[str] = ()

    @classmethod
    def for_build(cls, read: FileReader, dockerfile: str) -> IgnoreRules:
        """Return what Docker leaves out of an image, and what `.dmsignore` names. An inline Dockerfile has no path.

        The node needs the Dockerfile and Docker's patterns, so they are kept. It leaves them out of the image itself.
        """
        dockerfile = dockerfile and posixpath.normpath(dockerfile)
        docker = _load_first_ignore_file(
            read, *([f"{dockerfile}{DOCKERIGNORE}"] if dockerfile else []), DOCKERIGNORE
        )
        files = [*docker.values(), *_load_first_ignore_file(read, DMSIGNORE).values()]
        if (
            docker and DOCKERIGNORE not in docker
        ):  # the node must not use it in place of one that does not travel
            files.append(IgnorePatterns(DOCKERIGNORE.encode(), "the unused ignore file"))
        return cls(files, (dockerfile, *docker))

    def matches(self, path: bytes) -> bool:
        """Say whether the file or folder at `path` stays behind, unless something in it travels."""
        text = decode_file_name(path)
        return text not in self.keep and any(patterns.matches(text) for patterns in self.files)

    def matches_all(self, path: bytes) -> bool:
        """Say whether a folder stays behind with everything in it."""
        text = decode_file_name(path)
        return not any(kept_path.startswith(f"{text}/") for kept_path in self.keep) and any(
            patterns.matches(text) and not patterns.has_exception_below(text) for patterns in self.files
        )

    def filter_entries(self, entries: Iterable[BundleEntry]) -> Iterator[BundleEntry]:
        """Yield the entries that do not stay behind, with the folders on their way."""
        waiting: list[BundleEntry] = []
        for entry in entries:
            while waiting and not entry.path.startswith(waiting[-1].path + b"/"):
                waiting.pop()
            if not entry.path_segments or not self.matches(entry.path):
                yield from waiting
                waiting.clear()
                yield entry
            elif entry.type == FOLDER:
                waiting.append(entry)


def _load_first_ignore_file(read: FileReader, *names: str) -> dict[str, IgnorePatterns]:
    """Return the first of these files that exists, by its name."""
    for name in names:
        if (content := read(name)) is not None:
            return {name: IgnorePatterns(content, name)}
    return {}
