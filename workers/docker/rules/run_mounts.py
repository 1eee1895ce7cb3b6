"""Reads the options of RUN: what the command mounts, and its network."""

import csv
import posixpath
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from capabilities.rules.units import parse_binary_size
from deployments.images.dockerfile.parser import (
    Instruction,
    parse_boolean_option,
    resolve_build_path,
    split_instruction_flags,
    validate_from_option,
)
from deployments.images.dockerfile.words import Expansion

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
