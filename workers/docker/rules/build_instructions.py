"""Parses the options of a Dockerfile's COPY, ADD and RUN: sources, destination, owner, mounts and network."""

import csv
import json
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from capabilities.rules.units import parse_binary_size
from deployments.images.dockerfile import (
    Expansion,
    Instruction,
    parse_boolean_option,
    parse_json_words,
    quote_literal,
    resolve_build_path,
    split_instruction_flags,
    split_instruction_words,
    validate_from_option,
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

BIND, CACHE, TMPFS, SECRET, SSH = "bind", "cache", "tmpfs", "secret", "ssh"
_ALIASES: Final = {
    "src": "source",
    "dst": "target",
    "destination": "target",
    "ro": "readonly",
    "rw": "readwrite",
}
_COMMON_OPTIONS: Final = ("type", "target", "source", "id", "readonly", "readwrite")
_OWNED: Final = ("uid", "gid", "mode")
_OPTIONS: Final = {
    BIND: ("from",),
    CACHE: ("from", "sharing", *_OWNED),
    TMPFS: ("size",),
    SECRET: ("required", "env", *_OWNED),
    SSH: ("required", *_OWNED),
}
_SHARING: Final = ("shared", "private", "locked")
_NETWORKS: Final = ("default", "none", "host")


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


@dataclass(frozen=True, slots=True, kw_only=True)
class RunMount:
    """One `--mount`. `name` is the id of a cache or a secret, and `stage` the stage or image that `from` names.

    A secret without a `target` is only the value of `variable`. A cache that is not `shared` has one user at a time.
    """

    kind: str
    target: str
    source: str = "/"
    stage: str = ""
    name: str = ""
    read_only: bool = False
    shared: bool = True
    required: bool = False
    variable: str = ""
    owner: tuple[int, int] = (0, 0)
    mode: int = 0o755
    size: int = 0


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The options of one RUN."""

    mounts: tuple[RunMount, ...]
    network: str


def parse_run_options(step: Instruction, expansion: Expansion, folder: str) -> RunOptions:
    """Return the options of a RUN that works in `folder`. Raise DockerfileError."""
    mounts, network = [], "default"
    for flag in split_instruction_flags(step)[0]:
        name, _, value = flag.partition("=")
        if name == "mount":
            mount = _build_mount(step, _parse_mount_options(step, value, expansion), folder)
            if mount.kind != SSH:
                mounts.append(mount)
            elif mount.required:
                raise step.build_error("a build gets no SSH agent", "mount the key with --mount=type=secret")
        elif name == "network" and value in _NETWORKS:
            network = value
        elif name == "device" or flag == "security=insecure":
            raise step.build_error(f"--{name}: a command of a build has the rights of an ordinary container")
        elif flag != "security=sandbox":
            raise step.build_error(f"there is no option --{flag[:40]}", "RUN has --mount and --network")
    return RunOptions(tuple(mounts), network)


def _parse_mount_options(step: Instruction, text: str, expansion: Expansion) -> dict[str, str]:
    try:
        fields = next(csv.reader([text]), [])
    except csv.Error as error:
        raise step.build_error(f"--mount: {error}") from None
    options = {}
    for field in fields:
        key, equals, value = field.partition("=")
        key = _ALIASES.get(key.lower(), key.lower())
        if not equals and key not in ("readonly", "readwrite", "required"):
            raise step.build_error(
                f"--mount: {key[:40]!r} needs a value", "write NAME=VALUE between the commas"
            )
        options[key] = validate_from_option(step, value) if key == "from" else expansion.expand_word(value)
    return options


def _build_mount(step: Instruction, options: Mapping[str, str], folder: str) -> RunMount:
    kind = options.get("type", BIND).lower()
    if kind not in _OPTIONS:
        raise step.build_error(f"--mount has no type {kind[:40]!r}", f"it has {', '.join(_OPTIONS)}")
    allowed_options = (*_COMMON_OPTIONS, *_OPTIONS[kind])
    if unknown := [key for key in options if key not in allowed_options]:
        raise step.build_error(
            f"--mount=type={kind} has no {unknown[0][:40]!r}", f"it has {', '.join(allowed_options)}"
        )
    if (sharing := options.get("sharing", "shared").lower()) not in _SHARING:
        raise step.build_error(f"--mount has no sharing {sharing[:40]!r}", f"it has {', '.join(_SHARING)}")
    target, source, name = (options.get(key, "") for key in ("target", "source", "id"))
    if kind == SECRET:
        name, source = source or name or posixpath.basename(target), ""
        if not name:
            raise step.build_error("--mount=type=secret needs an id")
        if not target and "env" not in options:
            target = f"/run/secrets/{posixpath.basename(name)}"
    elif kind != SSH and not target:
        raise step.build_error("--mount needs a target")
    if target and resolve_build_path(target, folder) == "/":
        raise step.build_error("--mount cannot cover /", "name a target below it, or set a WORKDIR first")
    read_only = kind in (BIND, SECRET)
    if "readwrite" in options and kind != SECRET:
        read_only = not parse_boolean_option(step, "readwrite", options["readwrite"])
    elif "readonly" in options and kind != SECRET:
        read_only = parse_boolean_option(step, "readonly", options["readonly"])
    return RunMount(
        kind=kind,
        target=target and resolve_build_path(target, folder),
        source=resolve_build_path(source),
        stage=options.get("from", ""),
        name=name or (posixpath.normpath(target) if kind == CACHE else ""),
        read_only=read_only,
        shared=sharing == "shared",
        required=parse_boolean_option(step, "required", options.get("required", "false")),
        variable=(options["env"] or name) if "env" in options else "",
        owner=(_parse_number(step, options, "uid", "0"), _parse_number(step, options, "gid", "0")),
        mode=_parse_number(step, options, "mode", "400" if kind == SECRET else "755"),
        size=_parse_size(step, options.get("size", "0")),
    )


def _parse_number(step: Instruction, options: Mapping[str, str], key: str, default: str) -> int:
    text = options.get(key, default)
    if not re.fullmatch(r"0?[0-7]{1,4}" if key == "mode" else r"[0-9]{1,9}", text):
        example = "0755" if key == "mode" else "1000"
        raise step.build_error(f"--mount: {text[:40]!r} is no {key}", f"write a number such as {example}")
    return int(text, 8 if key == "mode" else 10)


def _parse_size(step: Instruction, text: str) -> int:
    size = parse_binary_size(text)
    if size is None:
        raise step.build_error(f"--mount: {text[:40]!r} is no size", "such as 64m")
    return size
