"""Reads COPY and ADD: the sources, the destination, and the owner and the mode that the files get."""

import json
import posixpath
import re
from dataclasses import dataclass
from typing import Final

from deployments.images.dockerfile.parser import (
    Instruction,
    parse_boolean_option,
    parse_json_words,
    resolve_build_path,
    split_instruction_flags,
    validate_from_option,
)
from deployments.images.dockerfile.words import (
    Expansion,
    quote_literal,
    split_instruction_words,
)

WILDCARD: Final = re.compile(r"[*?\[]")
_REMOTE_SOURCE: Final = re.compile(r"(?:https?|git|ssh)://|git@", re.IGNORECASE)
_OCTAL: Final = re.compile(r"0*[0-7]{1,4}")
_CHANGE: Final = re.compile(r"([-+=])([ugo]|[rwxXst]*)")
_CLAUSE: Final = re.compile(r"([ugoa]*)((?:[-+=](?:[ugo]|[rwxXst]*+))++)")
_WHO: Final = {"u": 0o4700, "g": 0o2070, "o": 0o1007, "a": 0o7777}
_BITS: Final = {"r": 0o444, "w": 0o222, "x": 0o111, "s": 0o6000, "t": 0o1000}
_SHIFT: Final = {"u": 6, "g": 3, "o": 0}
MODE_LENGTH_MAX: Final = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """One COPY or ADD. All paths are absolute. `texts` has the name and the content of each here-document.

    `into`: the destination is a folder, also if it does not exist yet. `unpacks`: an archive arrives as its content.
    """

    sources: tuple[str, ...]
    texts: tuple[tuple[str, str], ...] = ()
    destination: str
    into: bool = False
    stage: str = ""
    owner: str = ""
    mode: str = ""
    link: bool = False
    excluded: tuple[str, ...] = ()
    unpacks: bool = False

    @property
    def is_plain(self) -> bool:
        """Whether the classic builder of every engine gives the same files as BuildKit."""
        special = self.texts or self.owner or self.mode or self.link or self.excluded
        return not special and len(self.sources) == 1 and not WILDCARD.search(self.sources[0])

    def format_line(self, source: str, image: str = "") -> str:
        """Return the line with which the engine copies one source, from the folder or from the `image`."""
        # No address begins with a dot, so the engine downloads nothing.
        paths = [source if image else f".{source}", self.destination.rstrip("/") + "/" * self.into or "/"]
        words = json.dumps([quote_literal(path) for path in paths], ensure_ascii=False)
        return " ".join(["ADD" if self.unpacks else "COPY", *([f"--from={image}"] if image else []), words])


def parse_copy_instruction(step: Instruction, expansion: Expansion, folder: str) -> Copy:
    """Return what a COPY or an ADD asks for, whose destination may be relative to `folder`. Raise DockerfileError."""
    flags, rest = split_instruction_flags(step)
    documents = {document.word: document for document in step.documents}
    words = split_instruction_words(rest) if documents else parse_json_words(rest) or rest.split()
    if len(words) < 2 or words[-1] in documents:
        raise step.build_error("it needs a source and a destination", f"such as {step.word} app /app")
    sources = [expansion.expand_word(word) for word in words[:-1] if word not in documents]
    if any(map(_REMOTE_SOURCE.match, sources)):
        hint = "download it with RUN, for example with wget or curl"
        raise step.build_error("the engine downloads nothing for a build", hint)
    allowed_flags = ("chown", "chmod", "link", "exclude", "from" if step.word == "COPY" else "unpack")
    pairs = [flag.partition("=")[::2] for flag in flags]
    for name, _ in pairs:
        if name not in allowed_flags:
            raise step.build_error(
                f"there is no option --{name[:40]} here", f"{step.word} has --{', --'.join(allowed_flags)}"
            )
    options = dict(pairs)
    mode = expansion.expand_word(options.get("chmod", ""))
    symbolic = all(map(_CLAUSE.fullmatch, mode.split(",")))
    if len(mode) > MODE_LENGTH_MAX or (mode and not symbolic and not _OCTAL.fullmatch(mode)):
        raise step.build_error(f"--chmod: {mode[:40]!r} is no mode", "such as 755 or u=rwX,go=rX")
    destination = expansion.expand_word(words[-1])
    return Copy(
        sources=tuple(map(resolve_build_path, sources)),
        texts=tuple(
            (
                posixpath.basename(heredoc.name),
                expansion.expand_heredoc(heredoc.content) if heredoc.expands else heredoc.content,
            )
            for heredoc in step.documents
        ),
        destination=resolve_build_path(destination, folder),
        into=posixpath.basename(destination) in ("", "."),
        stage=validate_from_option(step, options["from"]) if "from" in options else "",
        owner=expansion.expand_word(options.get("chown", "")),
        mode=mode,
        link=parse_boolean_option(step, "--link", options.get("link", "false")),
        excluded=tuple(value for name, value in pairs if name == "exclude"),
        unpacks=step.word == "ADD" and parse_boolean_option(step, "--unpack", options.get("unpack", "")),
    )


def apply_chmod(mode: int, change: str, *, folder: bool) -> int:
    """Return the mode of a file or folder after `chmod CHANGE`."""
    if _OCTAL.fullmatch(change):
        return int(change, 8)
    for who, changes in _CLAUSE.findall(change):
        affected = 0
        for letter in who or "a":
            affected |= _WHO[letter]
        for operator, letters in _CHANGE.findall(changes):
            letter_bits = _BITS | {"X": 0o111 if folder or mode & 0o111 else 0}
            bits = 0
            for letter in letters:
                bits |= (
                    letter_bits[letter] if letter in letter_bits else (mode >> _SHIFT[letter] & 0o7) * 0o111
                )
            bits &= affected
            mode = {"+": mode | bits, "-": mode & ~bits, "=": mode & ~affected | bits}[operator]
    return mode


def compute_parent_mode(change: str) -> int:
    """Return the mode of the folders that a copy makes on the way to its destination."""
    return int(change, 8) & 0o777 if _OCTAL.fullmatch(change) else 0o755


def resolve_owner_ids(owner: str, passwd: str, groups: str) -> tuple[int, int]:
    """Return the numbers of `USER[:GROUP]`, given /etc/passwd and /etc/group. A name that they lack is root."""
    user, _, group = owner.partition(":")
    uid, gid = [int(user)] * 2 if _is_id(user) else _look_up_ids(passwd, user, 2)
    if group:
        gid = int(group) if _is_id(group) else _look_up_ids(groups, group, 1)[0]
    return uid, gid


def _look_up_ids(table: str, name: str, count: int) -> list[int]:
    for row in table.splitlines():
        first, *others = row.split(":")
        numbers = others[1 : 1 + count]
        if first == name and len(numbers) == count and all(map(_is_id, numbers)):
            return list(map(int, numbers))
    return [0] * count


def _is_id(text: str) -> bool:
    return re.fullmatch(r"[0-9]{1,10}", text) is not None
