"""Optional sections of the form: the volumes and datasets to mount, and the indices or lines of an array.

A draft holds mounts as words of the form `NAME:/path`. The rows are another way to edit those words.
"""

import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import zip_longest
from typing import Final, Self

from django.http import QueryDict

from capabilities.models import Identity
from capabilities.people.naming import format_name_for_viewer
from capabilities.rules.refusal import Refusal
from deployments.app_templates.rules import READ_ONLY_SUFFIX
from deployments.arrays.messages import RETRIES_MAX
from deployments.arrays.rules.tasks import ArrayTaskSet, require_only_tasks
from deployments.datasets.selectors import list_mountable_datasets
from deployments.ensemble.limits import split_shell_command
from deployments.ensemble.model import Ensemble
from deployments.models import DatasetVersion
from deployments.volumes.selectors import list_mountable_volumes
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.formats import format_count

DATA_PATH: Final = "/data"

ARRAY_NEW: Final = "/dms/node/deployment/array/new"
# The file in which the shown command expects the lines.
LINES_FILE: Final = "lines.txt"


@dataclass(frozen=True, slots=True)
class MountOption:
    """An entry of a list. Entries with the same `group` stand under that heading."""

    value: str
    label: str
    group: str
    state: str = ""
    work_id: str = ""


@dataclass(frozen=True, slots=True)
class MountRow:
    """The choice in one row."""

    source: str = ""
    path: str = ""
    read_only: bool = False

    @classmethod
    def parse(cls, word: str) -> Self:
        """Read `NAME[:/path[:ro]]`."""
        source, separator, path = word.partition(":/")
        return cls(
            source, separator and f"/{path.removesuffix(READ_ONLY_SUFFIX)}", path.endswith(READ_ONLY_SUFFIX)
        )

    def __str__(self) -> str:
        if not self.path:
            return self.source
        return f"{self.source}:/{self.path.removeprefix('/')}{READ_ONLY_SUFFIX if self.read_only else ''}"


@dataclass(frozen=True, slots=True)
class MountPicker:
    """The context of `mount_rows.html`. `typed` is the part of the value that stays in a text field."""

    name: str
    options: Sequence[MountOption]
    rows: Sequence[MountRow]
    typed: str = ""

    @classmethod
    def build(cls, name: str, options: Sequence[MountOption], words: Iterable[str], typed: str = "") -> Self:
        """Return a row for each word, and an empty one. A choice that is no longer on offer stays visible."""
        rows = [MountRow.parse(word) for word in words]
        unlisted = sorted({row.source for row in rows} - {option.value for option in options})
        extra_options = [MountOption(source, source, "Chosen earlier") for source in unlisted]
        return cls(name, [*options, *extra_options], [*rows, MountRow()], typed)


def read_mount_rows(data: QueryDict, name: str) -> tuple[str, ...]:
    """Return the words for the posted rows in which something is chosen."""
    columns = (data.getlist(f"{name}-{column}") for column in ("source", "path", "mode"))
    return tuple(
        str(MountRow(source, path.strip(), mode == "ro"))
        for source, path, mode in zip_longest(*columns, fillvalue="")
        if source
    )


def read_mounts_field(data: QueryDict, name: str) -> str:
    """Return the value of a field of mounts: its rows, and then its text."""
    return f"{shlex.join(read_mount_rows(data, name))} {data.get(name, '')}".strip()


def build_volume_picker(owner: Identity, name: str, value: str) -> MountPicker:
    """Return rows for the volumes that exist. New ones stay in the text field."""
    options = {
        volume.name: MountOption(
            volume.name, f"{volume.name} · {format_byte_size(volume.used_bytes)}", "Your volumes"
        )
        for volume in list_mountable_volumes(owner)
    }
    words = _split_words(value)
    existing = [word for word in words if MountRow.parse(word).source in options]
    typed = shlex.join(word for word in words if word not in existing) if existing else value
    return MountPicker.build(name, list(options.values()), existing, typed)


def build_dataset_picker(owner: Identity, name: str, value: str) -> MountPicker:
    """Return rows that offer each version that the person may mount, and the newest one of each dataset."""
    versions = DatasetVersion.objects.filter(
        dataset__in=list_mountable_datasets(owner), state=DatasetVersion.State.READY
    )
    newest: dict[str, MountOption] = {}
    fixed = []
    for version in versions.select_related("dataset__owner").order_by("dataset__name", "dataset", "-number"):
        dataset = format_name_for_viewer(owner, version.dataset.owner, version.dataset.name)
        size, numbered = format_byte_size(version.size_bytes), f"{dataset}@{version.number}"
        newest.setdefault(dataset, MountOption(dataset, f"{dataset} · {size}", "Newest version"))
        fixed.append(MountOption(numbered, f"{numbered} · {size}", "Fixed version"))
    return MountPicker.build(name, [*newest.values(), *fixed], _split_words(value))


def _split_words(value: str) -> list[str]:
    try:
        return split_shell_command(value)
    except ValueError:
        return []  # the draft reports this error


@dataclass(frozen=True)
class ArrayFields:
    """The values of the fields, as they were typed. It is false while they ask for no array."""

    indices: str = ""
    lines: str = ""
    retries: str = ""
    grid: tuple[str, ...] = ()

    @classmethod
    def from_post(cls, form: Mapping[str, object]) -> Self:
        """Read the fields from a request."""
        indices, lines, retries = (
            str(form.get(f"array-{name}", "")) for name in ("indices", "lines", "retries")
        )
        text = lines.replace("\r\n", "\n") if lines.strip() else ""
        return cls(indices.strip(), text, retries.strip(), read_nonblank_lines(form, "array-grid"))

    def __bool__(self) -> bool:
        return bool(self.indices or self.lines or self.grid)

    @cached_property
    def _lines(self) -> list[str] | None:
        return self.lines.split("\n") if self.lines else None

    @property
    def _retries(self) -> int:
        valid_counts = {str(number): number for number in range(RETRIES_MAX + 1)}
        if (retries := valid_counts.get(self.retries or "0")) is None:
            detail = f"{self.retries[:20]!r} is no number of retries"
            raise Refusal("invalid_array", detail, status=422, hint=f"write a number from 0 to {RETRIES_MAX}")
        return retries

    def describe(self, ensemble: Ensemble | None) -> str:
        """Say what would run. Raise Refusal for wrong fields, and for an ensemble that never ends."""
        tasks, retries = ArrayTaskSet.parse(self.indices, self._lines, self.grid), self._retries
        if ensemble is not None:
            require_only_tasks(ensemble)
        at_once = f", {tasks.at_once} at once" if tasks.at_once else ""
        again = f"; a failed one runs again up to {format_count(retries, 'time')}" if retries else ""
        return f"{format_count(len(tasks.lines), 'task')}{at_once}{again}"

    @property
    def request_fields(self) -> dict[str, object]:
        """The same as members of a request. Raise Refusal."""
        return {"Indices": self.indices, "Lines": self._lines, "Retries": self._retries, "Grid": self.grid}

    @property
    def words(self) -> list[str]:
        """The same as options of the command line."""
        values = {
            "--array": self.indices,
            "--array-file": self.lines and LINES_FILE,
            "--retries": self.retries,
        }
        options = [*values.items(), *(("--grid", axis) for axis in self.grid)]
        return [word for name, value in options if value and self for word in (name, value)]


def read_nonblank_lines(form: Mapping[str, object], field: str) -> tuple[str, ...]:
    """Return the lines of a field that are not blank."""
    return tuple(filter(None, map(str.strip, str(form.get(field, "")).split("\n"))))
