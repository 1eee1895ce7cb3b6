"""Compare our reading of compose files with that of Docker Compose.

`docker-compose config` prints a project as one file: merged, its variables replaced, every member in its long form. We
read the files as Compose does if they and that print give the same ensemble, and no more is listed for the print.
"""

import json
import os
import re
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

import yaml

from capabilities.rules import units
from deployments.compose.notes import Translation
from deployments.compose.translation import translate_compose
from deployments.ensemble.fields.field_types import SIZES
from deployments.ensemble.problems import Problem
from dmsweb.client.uploads.compose import make_bytes_reader, make_folder_lister, make_text_reader
from dmsweb.client.uploads.uploads import Uploads

TIMEOUT_S, MEMORY_BYTES = 30, 1 << 30
# Compose would fetch a file that `include` or `extends` names by its address.
_OFFLINE = {"COMPOSE_EXPERIMENTAL_GIT_REMOTE": "0", "COMPOSE_EXPERIMENTAL_OCI_REMOTE": "0"}
# Compose sorts these, and their order has no effect.
_UNORDERED = ("environment", "depends_on", "allocations", "extra_hosts", "ports", "volume", "network_aliases")
# The print gives every volume a name, so that it has no former one.
_IGNORED = ("formerly",)
_DURATION = re.compile(
    r"(?:start_)?interval|timeout|(?:start|stop_grace)_period|delay|monitor|backoff|within"
)
_SIZES = ("shm_size", "size")


class Verdict(StrEnum):
    """How our reading of a project relates to that of Compose."""

    SAME = "same"
    ANNOUNCED = "announced"
    SILENT = "differs in silence"
    REFUSED = "refused here"


class Refused(Exception):
    """Compose does not take the files."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """A verdict with its reasons."""

    verdict: Verdict
    reasons: tuple[str, ...] = ()


def printed(program: str, files: Sequence[Path]) -> str:
    """Return what `config` prints for all profiles. Compose gets little time and memory, and no variables."""
    words = [word for file in files for word in ("-f", str(file))]
    command = [
        "prlimit",
        f"--data={MEMORY_BYTES}",
        program,
        *words,
        "--profile",
        "*",
        "--all-resources",
        "config",
    ]
    environ = {"PATH": os.defpath, "HOME": str(_home(files[0].parent)), **_OFFLINE}
    try:
        done = subprocess.run(
            command, env=environ, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise Refused(f"no answer in {TIMEOUT_S} s") from None
    if done.returncode:
        raise Refused(done.stderr.strip())
    return done.stdout


def compared(files: Sequence[Path], config: str) -> Outcome:
    """Compare the ensemble of the files with that of Compose's print of them."""
    folder = files[0].parent
    ours = _translated([file.read_text(encoding="utf-8") for file in files], folder)
    theirs = _translated([_relative(_unnamed(config), folder)], folder)
    if ours.text is None:
        return Outcome(Verdict.REFUSED, tuple(map(_said, ours.errors)))
    if theirs.text is None:
        return Outcome(
            Verdict.SILENT, tuple(f"the print is refused: {_said(error)}" for error in theirs.errors)
        )
    here, there = (_flat(yaml.safe_load(text)) for text in (ours.text, theirs.text))
    different = [key for key in sorted(here.keys() | there.keys()) if here.get(key) != there.get(key)]
    reasons = [f"{key} is {here.get(key)} here, and {there.get(key)} with Compose" for key in different]
    unlisted = _only_in(theirs, ours)
    reasons += [f"only the print has {_said(note)}" for note in unlisted]
    if not reasons:
        return Outcome(Verdict.SAME)
    listed = _only_in(ours, theirs)
    # A note announces the differences of its own service.
    about = tuple(f"allocations.{note.path.split('.')[1]}." for note in listed if "." in note.path)
    announced = not unlisted and all(key.startswith(about) for key in different)
    return Outcome(Verdict.ANNOUNCED if announced else Verdict.SILENT, (*reasons, *map(_said, listed)))


def _only_in(translation: Translation, other: Translation) -> list[Problem]:
    """Return the notes of one translation about members of services and sections that the other does not list."""

    def member(note: Problem) -> list[str]:
        steps = re.sub(r"\[\d+\]", "", note.path).split(".")
        # The print has a `depends_on` with `restart` for each of these, whose own notes name the restart.
        return [*steps[:2], "depends_on"] if steps[2:3] in (["links"], ["ipc"], ["pid"]) else steps[:3]

    known = [member(note) for note in other.not_carried]
    return [note for note in translation.not_carried if member(note) not in known]


def _said(problem: Problem) -> str:
    return f"{problem.path}: {problem.message}"


def _home(folder: Path) -> Path:
    return folder / "~"


def _unnamed(config: str) -> str:
    """Return the print without the names that Compose gives to networks and volumes which have none."""
    project = re.escape(str(yaml.safe_load(config).get("name")))
    return re.sub(rf"^(  (\S+):\n)    name: {project}_\2\n", r"\1", config, flags=re.MULTILINE)


def _relative(config: str, folder: Path) -> str:
    """Return the print with the paths that Compose has made absolute as they were: only relative ones travel."""
    config = config.replace(str(_home(folder)), "~").replace(str(folder), ".")
    return config.replace(str(folder.parent), "..")


class _Inside(Uploads):
    """Finds only what lies in the project's folder. The cases name folders of the machine too."""

    def holds(self, name: str) -> bool:
        """Return whether a path stays in the folder."""
        return not name.startswith("~") and (self.folder / name).resolve().is_relative_to(self.folder)

    def detect_kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""
        return super().detect_kind(name) if self.holds(name) else ""


def _translated(texts: Sequence[str], folder: Path) -> Translation:
    beside = _Inside()
    beside.folder = folder
    return translate_compose(
        texts[0],
        more=[(f"file {number}", text) for number, text in enumerate(texts[1:], 2)],
        project=folder.name,
        environ={"PATH": os.defpath, "HOME": "~"},
        files=lambda name: make_text_reader(folder)(name) if beside.holds(name) else None,
        contents=lambda name: make_bytes_reader(folder)(name) if beside.holds(name) else None,
        folders=lambda name: make_folder_lister(folder)(name) if beside.holds(name) else (),
        beside=beside,
        profiles=frozenset("*"),
    )


def _flat(value: object, path: str = "") -> dict[str, str]:
    """Return the members of an ensemble by their paths."""
    if isinstance(value, dict) and value:
        members = (_flat(item, f"{path}{key}.") for key, item in value.items() if key not in _IGNORED)
        return {key: text for member in members for key, text in member.items()}
    if isinstance(value, list):
        rows = [json.dumps(_flat(row, path), sort_keys=True).replace(path, "") for row in value]
        return {path: f"[{', '.join(sorted(rows) if path.split('.')[-2] in _UNORDERED else rows)}]"}
    text = _in_one_spelling(path.split(".")[-2], str(value))
    return {} if path.endswith(".dockerfile.") and text == "Dockerfile" else {path: text}


def _in_one_spelling(key: str, text: str) -> str:
    """Return a value so that `60s` equals `1m0s`, `1k` equals `1024`, and a device has its defaults."""
    with suppress(units.InvalidQuantityError):
        if _DURATION.fullmatch(key):
            return str(units.parse_duration_ns(text))
        if key in _SIZES:
            return str(units.parse_quantity(text, SIZES, 1))
    if key == "external_volumes":
        return " ".join(sorted(text.split()))
    if key == "devices":
        source, _, target = text.removesuffix(":rwm").partition(":")
        return f"{source}:{target.removeprefix(source).lstrip(':')}"
    return text
