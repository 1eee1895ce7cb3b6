"""Turns the arguments of the Python API into what the command line's options become, and refuses wrong ones."""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from deployments.lifecycle.chain.rules import parse_after_options
from deployments.spec.formats.repository import is_repository_address
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.job import Job
from dmsweb.client.job_array import JobArray

StrPath = str | os.PathLike[str]
Grid = Mapping[str, Iterable[object]]


@dataclass(frozen=True, slots=True)
class Dependency:
    """Work that must succeed first, or with `any_end` only end. Its results are mounted at the path `mount`."""

    job: Job | JobArray | str
    mount: str = ""
    any_end: bool = False


Awaited = Job | JobArray | Dependency | str


def build_after_field(after: Awaited | Iterable[Awaited]) -> dict[str, object]:
    """Return the field of a request for the dependencies."""
    entries: list[dict[str, object]] = []
    for awaited in [after] if isinstance(after, Job | JobArray | Dependency | str) else after:
        dependency = awaited if isinstance(awaited, Dependency) else Dependency(awaited)
        text = dependency.job if isinstance(dependency.job, str) else dependency.job.id
        if dependency.mount:
            if not dependency.mount.startswith("/"):
                raise InvalidArgument(f"mount={dependency.mount!r}: write an absolute path, such as '/input'")
            text += f":{dependency.mount}"
        entries += parse_after_options([text], any_end=dependency.any_end)
    return {"After": entries} if entries else {}


def list_texts(values: StrPath | Iterable[StrPath]) -> list[str]:
    """Return one text or path, or several, as a list."""
    if isinstance(values, str | os.PathLike):
        return [os.fspath(values)]
    return [os.fspath(value) for value in values]


def split_command(command: str | Sequence[str]) -> list[str]:
    """Return the words of a command. A text is split as a shell does it, but nothing is expanded."""
    if not isinstance(command, str):
        return [str(word) for word in command]
    try:
        return shlex.split(command)
    except ValueError as error:
        raise InvalidArgument(f"{command!r}: {error}; pass a list of words") from None


def format_environment(env: Mapping[str, object]) -> list[str]:
    """Return the variables as `NAME=VALUE`."""
    for name, value in env.items():
        if not name or "=" in name:
            raise InvalidArgument(f"env: {name!r} is not the name of a variable")
        if value is None:
            raise InvalidArgument(f"env: {name} is None; pass a text, or leave it out")
    return [f"{name}={value}" for name, value in env.items()]


def format_grid(grid: Grid | None) -> list[str]:
    """Return each name with its values, quoted so that commas and spaces stay part of a value."""
    if grid is None:
        return []
    if not grid:
        raise InvalidArgument("the grid is empty; write for example {'RATE': [0.1, 0.01]}")
    axes = []
    for name, values in grid.items():
        if isinstance(values, str | bytes | int | float):
            raise InvalidArgument(f"grid: {name} needs a list of values, such as [{values!r}]")
        escaped = (str(value).replace('"', '""') for value in values)
        axes.append(f"{name}=" + ",".join(f'"{text}"' for text in escaped))
    return axes


def format_indices(array: range | str | None, max_parallel: int | None) -> str:
    """Return the indices of an array as `--array` takes them."""
    if isinstance(array, range) and array:
        first, last = sorted((array[0], array[-1]))
        array = f"{first}-{last}:{abs(array.step)}"
    if array is not None and not isinstance(array, str):
        raise InvalidArgument(f"array={array!r}: pass indices, such as range(100) or '1,5,7'")
    return (array or "") + ("" if max_parallel is None else f"%{max_parallel}")


def require_folder(folder: StrPath) -> Path:
    """Return the path of an existing folder."""
    path = Path(folder).expanduser()
    if not os.fspath(folder) or not path.is_dir():
        raise InvalidArgument(f"{os.fspath(folder)!r} is not a folder")
    return path


def parse_upload(upload: StrPath | None) -> Path | str | None:
    """Return a folder as a path, and the address of a Git repository as text."""
    if upload is None or (isinstance(upload, str) and is_repository_address(upload)):
        return upload
    return require_folder(upload)


def parse_machine_name(on: str | None) -> str:
    """Return the name, or an empty text for any machine. An empty name must not let the work run anywhere."""
    if on is not None and not on.strip():
        raise InvalidArgument("on: the name is empty; pass one that machines() lists, or None")
    return on or ""


def require_finite(**numbers: float | None) -> None:
    """Refuse the numbers that JSON cannot carry."""
    for name, number in numbers.items():
        if isinstance(number, float) and not math.isfinite(number):
            raise InvalidArgument(f"{name}={number}: pass a finite number, or None")
