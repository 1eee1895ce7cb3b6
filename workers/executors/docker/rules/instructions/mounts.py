"""Reads the options of RUN: what the command mounts, and its network."""

from __future__ import annotations

import csv
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from workers.executors.docker.rules.dockerfile import Step, flags_of, place_of, source_named, switch
from workers.executors.docker.rules.instructions.words import Expansion

BIND, CACHE, TMPFS, SECRET, SSH = "bind", "cache", "tmpfs", "secret", "ssh"
_SAME: Final = {
    "src": "source",
    "dst": "target",
    "destination": "target",
    "ro": "readonly",
    "rw": "readwrite",
}
_EVERY: Final = ("type", "target", "source", "id", "readonly", "readwrite")
_OWNED: Final = ("uid", "gid", "mode")
_OPTIONS: Final = {
    BIND: ("from",),
    CACHE: ("from", "sharing", *_OWNED),
    TMPFS: ("size",),
    SECRET: ("required", "env", *_OWNED),
    SSH: ("required", *_OWNED),
}
_SHARING: Final = ("shared", "private", "locked")
_SIZE: Final = re.compile(r"(\d{1,15}(?:\.\d+)?) ?([kmgt]?)i?b?", re.IGNORECASE | re.ASCII)
_NETWORKS: Final = ("default", "none", "host")


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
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

    mounts: tuple[Mount, ...]
    network: str


def options_of(step: Step, expansion: Expansion, folder: str) -> RunOptions:
    """Return the options of a RUN that works in `folder`. Raise Unbuildable."""
    mounts, network = [], "default"
    for flag in flags_of(step)[0]:
        name, _, value = flag.partition("=")
        if name == "mount":
            mount = _mount(step, _members(step, value, expansion), folder)
            if mount.kind != SSH:
                mounts.append(mount)
            elif mount.required:
                raise step.fault("a build gets no SSH agent", "mount the key with --mount=type=secret")
        elif name == "network" and value in _NETWORKS:
            network = value
        elif name == "device" or flag == "security=insecure":
            raise step.fault(f"--{name}: a command of a build has the rights of an ordinary container")
        elif flag != "security=sandbox":
            raise step.fault(f"there is no option --{flag[:40]}", "RUN has --mount and --network")
    return RunOptions(tuple(mounts), network)


def _members(step: Step, text: str, expansion: Expansion) -> dict[str, str]:
    try:
        fields = next(csv.reader([text]), [])
    except csv.Error as error:
        raise step.fault(f"--mount: {error}") from None
    members = {}
    for field in fields:
        key, equals, value = field.partition("=")
        key = _SAME.get(key.lower(), key.lower())
        if not equals and key not in ("readonly", "readwrite", "required"):
            raise step.fault(f"--mount: {key[:40]!r} needs a value", "write NAME=VALUE between the commas")
        members[key] = source_named(step, value) if key == "from" else expansion.word(value)
    return members


def _mount(step: Step, members: Mapping[str, str], folder: str) -> Mount:
    kind = members.get("type", BIND).lower()
    if kind not in _OPTIONS:
        raise step.fault(f"--mount has no type {kind[:40]!r}", f"it has {', '.join(_OPTIONS)}")
    known = (*_EVERY, *_OPTIONS[kind])
    if unknown := [key for key in members if key not in known]:
        raise step.fault(f"--mount=type={kind} has no {unknown[0][:40]!r}", f"it has {', '.join(known)}")
    if (sharing := members.get("sharing", "shared").lower()) not in _SHARING:
        raise step.fault(f"--mount has no sharing {sharing[:40]!r}", f"it has {', '.join(_SHARING)}")
    target, source, name = (members.get(key, "") for key in ("target", "source", "id"))
    if kind == SECRET:
        name, source = source or name or posixpath.basename(target), ""
        if not name:
            raise step.fault("--mount=type=secret needs an id")
        if not target and "env" not in members:
            target = f"/run/secrets/{posixpath.basename(name)}"
    elif kind != SSH and not target:
        raise step.fault("--mount needs a target")
    if target and place_of(target, folder) == "/":
        raise step.fault("--mount cannot cover /", "name a target below it, or set a WORKDIR first")
    read_only = kind in (BIND, SECRET)
    if "readwrite" in members and kind != SECRET:
        read_only = not switch(step, "readwrite", members["readwrite"])
    elif "readonly" in members and kind != SECRET:
        read_only = switch(step, "readonly", members["readonly"])
    return Mount(
        kind=kind,
        target=target and place_of(target, folder),
        source=place_of(source),
        stage=members.get("from", ""),
        name=name or (posixpath.normpath(target) if kind == CACHE else ""),
        read_only=read_only,
        shared=sharing == "shared",
        required=switch(step, "required", members.get("required", "false")),
        variable=(members["env"] or name) if "env" in members else "",
        owner=(_number(step, members, "uid", "0"), _number(step, members, "gid", "0")),
        mode=_number(step, members, "mode", "400" if kind == SECRET else "755"),
        size=_size(step, members.get("size", "0")),
    )


def _number(step: Step, members: Mapping[str, str], key: str, default: str) -> int:
    text = members.get(key, default)
    if not re.fullmatch(r"0?[0-7]{1,4}" if key == "mode" else r"[0-9]{1,9}", text):
        example = "0755" if key == "mode" else "1000"
        raise step.fault(f"--mount: {text[:40]!r} is no {key}", f"write a number such as {example}")
    return int(text, 8 if key == "mode" else 10)


def _size(step: Step, text: str) -> int:
    found = _SIZE.fullmatch(text)
    if found is None:
        raise step.fault(f"--mount: {text[:40]!r} is no size", "such as 64m")
    return int(float(found[1]) * (1 << 10 * " kmgt".index(found[2].lower() or " ")))
