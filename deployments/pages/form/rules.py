"""Sizes, secrets and the command line of the form, and the words for whether work fits."""

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from capabilities.rules.product import DMS
from deployments.app_templates.library import JOB
from deployments.app_templates.rules import RESOURCES, Kind, Template, TemplateField
from deployments.ensemble.job_defaults import add_job_variables, derive_job_name
from deployments.ensemble.model import FREE

CUSTOM: Final = "own"
NO_GPUS: Final = "0"
# The key of the size for one kind of card begins with this.
CARD_PREFIX: Final = "card:"
AMOUNTS: Final = ("cores", "ram", "disk", "gpus")
DISK_LIMIT: Final = "disk_limit"
_TASK_LINE: Final = re.compile(r"^ +type: task$", re.MULTILINE)
_ONLY_A_SECRET: Final = re.compile(r"(\w+)=\$\{secret:([^{}]+)\}")


class Fit(Enum):
    """Whether work finds room, as a word, a colour and an icon."""

    NOW = ("Fits now", "green", "circle-check")
    WAITS = ("Would wait", "orange", "clock")
    NOT_NOW = ("Does not fit now", "red", "ban")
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
class SizePreset:
    """Amounts that people choose with one click. Memory and disk are in GiB."""

    key: str
    title: str
    cores: float
    ram: float
    disk: float
    gpus: str = NO_GPUS

    @property
    def values(self) -> dict[str, str]:
        """The amounts as the values of their fields."""
        return {name: str(getattr(self, name)) for name in AMOUNTS}

    @property
    def words(self) -> str:
        """Its cores and memory for people."""
        return f"{self.cores} {'core' if self.cores == 1 else 'cores'} · {self.ram} GiB"


# All sizes fit the default offer of a PC with 32 GB, and this one also that of a PC with 16 GB.
GPU_SIZE: Final = SizePreset("gpu", "GPU", 4, 7, 50, gpus="1")
# It has the amounts of `run`, and fits beside other work on a machine that offers one core.
TINY_SIZE: Final = SizePreset("tiny", "Tiny", 0.5, 0.25, 0.5)
SIZES: Final = (
    TINY_SIZE,
    SizePreset("small", "Small", 1, 2, 5),
    SizePreset("medium", "Medium", 4, 8, 20),
    SizePreset("large", "Large", 8, 14, 100),
    GPU_SIZE,
)
# A job may use whatever is free on its machine, so it reserves as little as `run` does.
JOB_SIZES: Final = (replace(TINY_SIZE, title="No GPU"), SizePreset("gpu", "Any GPU", 0.5, 4, 0.5, gpus="1"))


def list_resource_fields(template: Template) -> list[TemplateField]:
    """Return the fields that a size fills in; none unless the template asks for cores and memory."""
    resource_fields = [
        form_field
        for form_field in template.fields
        if form_field.category == RESOURCES and form_field.name in AMOUNTS
    ]
    return resource_fields if {"cores", "ram"} <= {form_field.name for form_field in resource_fields} else []


def list_size_presets(template: Template) -> list[SizePreset]:
    """Return the sizes that the template has the fields for."""
    names = {form_field.name for form_field in list_resource_fields(template)}
    sizes = JOB_SIZES if template.name == JOB else SIZES
    return [size for size in sizes if names and (size.gpus == NO_GPUS or "gpus" in names)]


def has_gpu_size(template: Template) -> bool:
    """Say whether one of the template's sizes has a GPU."""
    return get_gpu_size(template) in list_size_presets(template)


def get_gpu_size(template: Template) -> SizePreset:
    """Return the size with one GPU of any kind."""
    return JOB_SIZES[-1] if template.name == JOB else GPU_SIZE


def make_card_size(template: Template, card: str) -> SizePreset:
    """Return the GPU size with one card of a kind, and with at least the template's own memory."""
    size, own_ram = get_gpu_size(template), template.defaults.get("ram", "")
    ram = max(size.ram, int(own_ram) if own_ram.isdecimal() else 0)
    return replace(size, key=CARD_PREFIX + card, title=card, ram=ram, gpus=card)


def find_size(template: Template, key: str) -> SizePreset | None:
    """Return the size that somebody has chosen; None for a custom one."""
    if key.startswith(CARD_PREFIX) and has_gpu_size(template):
        return make_card_size(template, key.removeprefix(CARD_PREFIX))
    return next((size for size in list_size_presets(template) if size.key == key), None)


def build_size_values(template: Template, size: SizePreset) -> dict[str, str]:
    """Return the values that a size gives to the fields of the template."""
    return {form_field.name: size.values[form_field.name] for form_field in list_resource_fields(template)}


def match_size_key(template: Template, values: Mapping[str, str]) -> str:
    """Return the key of the size that has these amounts, or `CUSTOM`."""
    same = (
        size.key
        for size in list_size_presets(template)
        if build_size_values(template, size).items() <= values.items()
    )
    return next(same, CUSTOM)


def derive_secret_variable(secret: str) -> str:
    """Return the name of the variable that holds a chosen secret."""
    return re.sub(r"\W", "_", secret.rpartition("/")[2])


def append_secret_lines(variables: str, secrets: Iterable[str]) -> str:
    """Return the text of a field of variables with a line for each secret."""
    return "\n".join([variables, *(f"{derive_secret_variable(name)}=${{secret:{name}}}" for name in secrets)])


def split_secret_lines(variables: str) -> tuple[str, tuple[str, ...]]:
    """Take the lines of `append_secret_lines` out of a text. Return the rest, and the names of their secrets."""
    rest, secrets = [], []
    for line in variables.split("\n"):
        if (match := _ONLY_A_SECRET.fullmatch(line)) and match[1] == derive_secret_variable(match[2]):
            secrets.append(match[2])
        else:
            rest.append(line)
    return "\n".join(rest), tuple(secrets)


def derive_name_and_type(values: Mapping[str, str]) -> dict[str, str]:
    """Return the values for an image with what follows from the others: its name, and whether it is a task."""
    image = values.get("image", "").strip().partition("@")[0].rpartition("/")[2].partition(":")[0]
    is_task = values.get("command", "").strip() and not values.get("port", "").strip()
    derived = {"name": image, "type": "task" if is_task else "service"}
    return {**values, **{key: value for key, value in derived.items() if not values.get(key, "x").strip()}}


def is_job_template(template: Template) -> bool:
    """Say whether the template makes a task, whatever its values are."""
    return _TASK_LINE.search(template.text) is not None


def add_job_defaults(template: Template, values: Mapping[str, str]) -> dict[str, str]:
    """Return the values with the defaults that `run` gives a job, too, if the template makes a task."""
    job_values = dict(values)
    if values.get("type", "").strip() != "task" and not is_job_template(template):
        return job_values
    if template.name == JOB and not values.get("name", "").strip():
        job_values["name"] = derive_job_name(values.get("command", ""))
    if DISK_LIMIT in template.defaults and not values.get(DISK_LIMIT, "").strip():
        job_values[DISK_LIMIT] = FREE
    if name := get_first_field_name(template, Kind.VARIABLES):
        job_values[name] = "\n".join(add_job_variables(values[name].split("\n")))
    return job_values


def get_first_field_name(template: Template, kind: Kind) -> str:
    """Return the name of the template's first field of this kind; empty if it has none."""
    return next((form_field.name for form_field in template.fields if form_field.kind is kind), "")


def format_deploy_command(source: str, options: Sequence[str]) -> str:
    """Return the lines for a shell that deploy this text."""
    text, end = source.replace("\r\n", "\n").rstrip("\n"), "END"
    while end in text.split("\n"):
        end += "_"
    return f"{DMS} deploy {shlex.join(['-f', '-', *options])} <<'{end}'\n{text}\n{end}"
