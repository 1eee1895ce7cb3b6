"""Sizes, secrets and the command line of the form, and the words for whether work fits."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from capabilities.rules.product import DMS
from deployments.spec.template.rules import RESOURCES, Field, Kind, Template
from node.pages.rules.formats import format_count

CUSTOM: Final = "own"
NO_GPUS: Final = "0"
# The key of the size for one kind of card begins with this.
CARD_PREFIX: Final = "card:"
AMOUNTS: Final = ("cores", "ram", "disk", "gpus")
_ONLY_A_SECRET: Final = re.compile(r"(\w+)=\$\{secret:([^{}]+)\}")


class Fit(Enum):
    """Whether work finds room, as a word, a colour and an icon."""

    NOW = ("Fits now", "green", "circle-check")
    WAITS = ("Would wait", "orange", "clock")
    NOWHERE = ("Fits no machine", "red", "ban")
    NOT_THERE = ("Does not fit", "grey", "ban")
    OVER_QUOTA = ("Over your quota", "red", "ban")
    ASKING = ("Asking other sites", "grey", "circle-dashed")
    UNKNOWN = ("The plan tells whether it fits", "grey", "circle-dashed")
    SILENT = ("No answer", "grey", "circle-dashed")
    UNFILLED = ("Not filled in yet", "grey", "circle-dashed")
    WRONG = ("Not ready to deploy", "red", "alert-circle")

    def __init__(self, word: str, colour: str, icon: str) -> None:
        self.word, self.colour, self.icon = word, colour, icon


@dataclass(frozen=True, slots=True)
class Size:
    """Amounts that people choose with one click. Memory and disk are in GiB."""

    key: str
    title: str
    cores: int
    ram: int
    disk: int
    gpus: str = NO_GPUS

    @property
    def values(self) -> dict[str, str]:
        """The amounts as the values of their fields."""
        return {name: str(getattr(self, name)) for name in AMOUNTS}

    @property
    def words(self) -> str:
        """Its cores and memory for people."""
        return f"{format_count(self.cores, 'core')} · {self.ram} GiB"


# All sizes fit the default offer of a PC with 32 GB, and this one also that of a PC with 16 GB.
GPU_SIZE: Final = Size("gpu", "GPU", 4, 7, 50, gpus="1")
SIZES: Final = (
    Size("small", "Small", 1, 2, 5),
    Size("medium", "Medium", 4, 8, 20),
    Size("large", "Large", 8, 14, 100),
    GPU_SIZE,
)


def amounts_of(template: Template) -> list[Field]:
    """Return the fields that a size fills in; none unless the template asks for cores and memory."""
    found = [one for one in template.fields if one.category == RESOURCES and one.name in AMOUNTS]
    return found if {"cores", "ram"} <= {one.name for one in found} else []


def sizes_of(template: Template) -> list[Size]:
    """Return the sizes that the template has the fields for."""
    names = {one.name for one in amounts_of(template)}
    return [size for size in SIZES if names and (size.gpus == NO_GPUS or "gpus" in names)]


def make_card_size(template: Template, card: str) -> Size:
    """Return the GPU size with one card of a kind, and with at least the template's own memory."""
    own_ram = template.defaults.get("ram", "")
    ram = max(GPU_SIZE.ram, int(own_ram) if own_ram.isdecimal() else 0)
    return replace(GPU_SIZE, key=CARD_PREFIX + card, title=card, ram=ram, gpus=card)


def find_size(template: Template, key: str) -> Size | None:
    """Return the size that somebody has chosen; None for a custom one."""
    sizes = sizes_of(template)
    if key.startswith(CARD_PREFIX) and GPU_SIZE in sizes:
        return make_card_size(template, key.removeprefix(CARD_PREFIX))
    return next((size for size in sizes if size.key == key), None)


def amounts_in(template: Template, size: Size) -> dict[str, str]:
    """Return the values that a size gives to the fields of the template."""
    return {one.name: size.values[one.name] for one in amounts_of(template)}


def size_in(template: Template, values: Mapping[str, str]) -> str:
    """Return the key of the size that has these amounts, or `CUSTOM`."""
    same = (size.key for size in sizes_of(template) if amounts_in(template, size).items() <= values.items())
    return next(same, CUSTOM)


def variable_for(secret: str) -> str:
    """Return the name of the variable that holds a chosen secret."""
    return re.sub(r"\W", "_", secret.rpartition("/")[2])


def with_secrets(variables: str, secrets: Iterable[str]) -> str:
    """Return the text of a field of variables with a line for each secret."""
    return "\n".join([variables, *(f"{variable_for(name)}=${{secret:{name}}}" for name in secrets)])


def without_secrets(variables: str) -> tuple[str, tuple[str, ...]]:
    """Take the lines of `with_secrets` out of a text. Return the rest, and the names of their secrets."""
    rest, secrets = [], []
    for line in variables.split("\n"):
        if (found := _ONLY_A_SECRET.fullmatch(line)) and found[1] == variable_for(found[2]):
            secrets.append(found[2])
        else:
            rest.append(line)
    return "\n".join(rest), tuple(secrets)


def completed(values: Mapping[str, str]) -> dict[str, str]:
    """Return the values for an image with what follows from the others: its name, and whether it is a task."""
    image = values.get("image", "").strip().partition("@")[0].rpartition("/")[2].partition(":")[0]
    is_task = values.get("command", "").strip() and not values.get("port", "").strip()
    derived = {"name": image, "type": "task" if is_task else "service"}
    return {**values, **{key: one for key, one in derived.items() if not values.get(key, "x").strip()}}


def first_of(template: Template, kind: Kind) -> str:
    """Return the name of the template's first field of this kind; empty if it has none."""
    return next((one.name for one in template.fields if one.kind is kind), "")


def command_for(source: str, options: Sequence[str]) -> str:
    """Return the lines for a shell that deploy this text."""
    text, end = source.replace("\r\n", "\n").rstrip("\n"), "END"
    while end in text.split("\n"):
        end += "_"
    return f"{DMS} deploy {shlex.join(['-f', '-', *options])} <<'{end}'\n{text}\n{end}"
