"""The `resources` of an allocation: a map, the name of a template, or a map that changes a template."""

from __future__ import annotations

from collections import abc
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any, Final

from deployments.spec.ensemble import fragments, units
from deployments.spec.ensemble.members import forms
from deployments.spec.ensemble.members.fields import Context, Fields, Shape, fields
from deployments.spec.ensemble.members.records import Spec, member
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.gpu_shorthand import EXAMPLES, parse_gpus
from deployments.spec.ensemble.text.shorthand import Unclear
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Tree

LIMIT: Final = "limit"
OFFER: Final = "offer"
_SIZE = fragments.amount("how much, such as 1, 512MiB or 2GB", "GiB")
_CLOCK = fragments.amount("such as 2.4GHz", "GHz")
_LIMIT: fragments.Schema = {
    "description": "what it may use beyond that: an amount, or `offer` for all that the node offers",
    "anyOf": [{"type": "number", "exclusiveMinimum": 0}, fragments.TEXT],
}
_SPEED = fragments.amount("bytes a second", "bytes")
_VERSION = forms.text(
    forms.Rule(r"[0-9]{1,3}(\.[0-9]{1,2})?", "write a version such as 12 or 8.6"),
    schema={"anyOf": [{"type": "number"}, fragments.TEXT]},
)
CPU: fragments.Schema = {
    "cores": {"type": "number", "exclusiveMinimum": 0, "description": "cores, such as 1 or 0.5"},
    LIMIT: _LIMIT,
    "architecture": fragments.ANY_TEXT,
    "clock_speed": _CLOCK,
    "model": fragments.ANY_TEXT,
    "vendor": fragments.ANY_TEXT,
    "threads": fragments.COUNT,
    "cache_size": fragments.amount("cache", "bytes"),
}
RAM: fragments.Schema = {"size": _SIZE, LIMIT: _LIMIT, "clock_speed": _CLOCK, "type": fragments.ANY_TEXT}
DISK: fragments.Schema = {
    "size": {**_SIZE, "anyOf": [{"type": "number", "minimum": 0}, fragments.TEXT]},
    LIMIT: _LIMIT,
    "type": fragments.ANY_TEXT,
    "model": fragments.ANY_TEXT,
    "vendor": fragments.ANY_TEXT,
    "interface": fragments.ANY_TEXT,
    "read_speed": _SPEED,
    "write_speed": _SPEED,
}


@dataclass(frozen=True)
class GpuSpec(Spec):
    """A GPU that an allocation needs. An empty field matches any."""

    WHAT = "a GPU"

    vendor: str = member(forms.text(), "NVIDIA, AMD or Intel")
    model: str = member(forms.text(), "words of its name, such as A100 or RTX4090")
    vram_bytes: int = member(forms.apart(_SIZE, 0, forms.stored_as(int)), key="vram")
    index: int | None = member(forms.apart(fragments.COUNT, None, forms.stored_as(int)))
    pci_address: str = member(forms.text())
    uuid: str = member(forms.text())
    min_memory_bytes: int = member(
        forms.apart(_SIZE, 0, forms.stored_as(int)),
        "the least memory of the card, such as 24GB",
        key="min_memory",
    )
    min_cuda: str = member(_VERSION, "the least version of CUDA that its driver has, such as 12.4")
    min_compute_capability: str = member(_VERSION, "such as 7.5")

    @property
    def has_minimums(self) -> bool:
        """Whether it has a field that releases before 0.5 would ignore."""
        return bool(self.min_memory_bytes or self.min_cuda or self.min_compute_capability)


@dataclass(frozen=True, slots=True)
class ResourceSpec:
    """The resources that an allocation needs. `details` holds the optional members of cpu, ram and disk."""

    cpu_centicores: int = 0
    ram_bytes: int = 0
    disk_bytes: int = 0
    gpus: tuple[GpuSpec, ...] = ()
    details: abc.Mapping[str, abc.Mapping[str, Any]] = field(default_factory=dict)

    def document(self) -> dict[str, object]:
        """Return its JSON object: cores as a number, everything else in base units."""
        whole, hundredths = divmod(self.cpu_centicores, 100)
        return {
            "cpu": {
                "cores": self.cpu_centicores / 100 if hundredths else whole,
                **self.details.get("cpu", {}),
            },
            "ram": {"size": self.ram_bytes, **self.details.get("ram", {})},
            "disk": {"size": self.disk_bytes, **self.details.get("disk", {})},
            "gpus": [gpu.document() for gpu in self.gpus],
        }

    @classmethod
    def load(cls, document: object) -> ResourceSpec:
        """Return the resources of a stored document."""
        body = forms.stored_as(dict)(document)
        details = {
            part: {key: value for key, value in body[part].items() if key not in ("cores", "size")}
            for part in ("cpu", "ram", "disk")
        }
        return cls(
            cpu_centicores=units.centicores(Decimal(str(body["cpu"]["cores"]))),
            ram_bytes=body["ram"]["size"],
            disk_bytes=body["disk"]["size"],
            gpus=tuple(map(GpuSpec.load, body.get("gpus", ()))),
            details={part: members for part, members in details.items() if members},
        )


MEMBERS: fragments.Schema = {
    "cpu": fragments.members(CPU, "processor", "cores"),
    "ram": fragments.members(RAM, "memory", "size"),
    "disk": fragments.members(DISK, "disk", "size"),
    "gpus": {
        "description": f"one item a GPU; or {EXAMPLES}",
        "anyOf": [
            fragments.items(GpuSpec.schema("one GPU; what is left out does not matter"), "one item a GPU"),
            fragments.COUNT,
            fragments.TEXT,
        ],
    },
}
SCHEMA = fragments.members(MEMBERS, "what it needs")

_CPU = Shape("cpu", CPU.keys(), {"clockspeed": "clock_speed", "cachesize": "cache_size"})
_RAM = Shape("ram", RAM.keys(), {"clockspeed": "clock_speed"})
_DISK = Shape("disk", DISK.keys(), {"readspeed": "read_speed", "writespeed": "write_speed"})
_RESOURCES = Shape("resources", MEMBERS.keys(), {"gpu": "gpus"})

_VENDORS = (("NVIDIA", "NVIDIA"), ("AMD", "AMD/ATI"), ("ATI", "AMD/ATI"), ("INTEL", "Intel"))
MAX_GPUS = 1024


def templated(context: Context, node: Tree, path: str, templates: dict[str, Tree]) -> Tree | None:
    """Return the map of resources together with its template, or None after an error."""
    name: Tree | None = node
    if isinstance(node, Mapping):
        name = node.items.get("name")
        if name is None:
            return node
    if not isinstance(name, Scalar):
        return node
    template = templates.get(name.text)
    if not isinstance(template, Mapping):
        context.report.error(
            path,
            name.mark,
            f"no template {name.text[:60]!r} in the root's `resources`",
            context.report.suggest(name.text, templates)
            or "define it there: `resources: {small: {cpu: ...}}`",
        )
        return None
    if isinstance(node, Mapping):
        return merge(context, template, node, path)
    context.spend(template.units, path, node.mark)
    return template


def merge(context: Context, base: Mapping, over: Mapping, path: str) -> Mapping:
    """Return `base` with the members of `over` on top; maps inside are merged one level down."""
    context.spend(base.units + over.units, path, over.mark)
    items = dict(base.items)
    marks = dict(base.marks)
    for key, value in over.items.items():
        below = items.get(key)
        if isinstance(below, Mapping) and isinstance(value, Mapping):
            value = Mapping(below.items | value.items, value.mark, below.marks | value.marks)
        items[key] = value
        marks[key] = over.mark_of(key)
    items.pop("name", None)
    return Mapping(items, over.mark, marks)


def read_resources(
    context: Context, node: Tree, path: str, mark: Mark, templates: dict[str, Tree]
) -> ResourceSpec:
    """Return the resources that the allocation needs."""
    merged = templated(context, node, path, templates)
    top = None if merged is None else fields(context, _RESOURCES, merged, path, mark)
    if top is None:
        return ResourceSpec()
    cores = 0
    details: dict[str, dict[str, Any]] = {}
    if cpu := top.child("cpu", _CPU, required="write `cpu: {cores: 1}`"):
        cores = _cores(cpu)
        details["cpu"] = _texts(cpu, "architecture", "model", "vendor") | _cores_limit(cpu, cores)
        if clock := _optional(cpu, "clock_speed", units.CLOCKS, units.GHZ):
            details["cpu"]["clock_speed"] = clock
        if threads := cpu.integer("threads", 0, 1 << 20):
            details["cpu"]["threads"] = threads
        if cache := _optional(cpu, "cache_size", units.SIZES, 1):
            details["cpu"]["cache_size"] = cache
    ram = 0
    if memory := top.child("ram", _RAM, required="write `ram: {size: 1}` (GiB)"):
        ram = _size(memory)
        details["ram"] = _texts(memory, "type") | _size_limit(memory, ram)
        if clock := _optional(memory, "clock_speed", units.CLOCKS, units.GHZ):
            details["ram"]["clock_speed"] = clock
    disk = 0
    if storage := top.child("disk", _DISK, required="write `disk: {size: 1}` (GiB)"):
        # A workload with a limit can write without a disk of its own.
        disk = _size(storage, may_be_zero=storage.find(LIMIT) is not None)
        details["disk"] = _texts(storage, "type", "model", "vendor", "interface")
        details["disk"] |= _size_limit(storage, disk)
        for key in ("read_speed", "write_speed"):
            if speed := _optional(storage, key, units.SIZES, 1):
                details["disk"][key] = speed
    gpus = [
        _gpu(gpu)
        for item_path, item in _list_gpus(top)
        if (gpu := fields(context, GpuSpec.shape(), item, item_path))
    ]
    if len(gpus) > MAX_GPUS:
        top.error("gpus", f"more than {MAX_GPUS} GPUs", "spread them over several allocations")
    return ResourceSpec(
        cores, ram, disk, tuple(gpus), {part: found for part, found in details.items() if found}
    )


def _cores(cpu: Fields) -> int:
    value = cpu.number("cores", required="the number of cores, such as 1 or 0.5")
    if value is None:
        return 0
    if value <= 0:
        cpu.error("cores", "cores must be positive", "such as 1 or 0.5")
        return 0
    try:
        return units.centicores(value)
    except units.UnitFault as fault:
        cpu.error("cores", str(fault))
        return 0


def _size(part: Fields, *, may_be_zero: bool = False) -> int:
    hint = "a size such as 1 (GiB), 512MiB or 2GB"
    amount = part.quantity("size", units.SIZES, units.GIB, required=hint)
    if amount is not None and (amount < 0 or not amount and not may_be_zero):
        part.error("size", "size must be positive", hint)
    return amount or 0


def _offer(part: Fields) -> bool:
    node = part.items.get(LIMIT)
    return isinstance(node, Scalar) and node.text == OFFER


def _cores_limit(cpu: Fields, reserved: int) -> dict[str, Any]:
    """Return the limit of the cores, if there is one."""
    if _offer(cpu):
        return {LIMIT: OFFER}
    value = cpu.number(LIMIT)
    if value is None:
        return {}
    if value * 100 < reserved:
        cpu.error(LIMIT, "the limit is below what is reserved", f"at least {reserved / 100:g}, or {OFFER}")
        return {}
    return {LIMIT: int(value) if value == value.to_integral_value() else float(value)}


def _size_limit(part: Fields, reserved: int) -> dict[str, Any]:
    """Return the limit of a size, if there is one."""
    if _offer(part):
        return {LIMIT: OFFER}
    amount = part.quantity(LIMIT, units.SIZES, units.GIB)
    if amount is None:
        return {}
    if amount < max(reserved, 1):
        part.error(LIMIT, "the limit is below what is reserved", f"at least the size and above 0, or {OFFER}")
        return {}
    return {LIMIT: amount}


def _optional(part: Fields, key: str, known: dict[str, int], default: int) -> int:
    """Return an amount that may be missing, empty or 0."""
    node = part.find(key)
    if node is None or (isinstance(node, Scalar) and not node.text):
        return 0
    amount = part.quantity(key, known, default) or 0
    if amount < 0:
        part.error(key, f"{key} must not be negative")
    return amount


def _texts(part: Fields, *keys: str) -> dict[str, Any]:
    found = {key: part.text(key, may_be_empty=True) for key in keys if key in part.items}
    return {key: text for key, text in found.items() if text}


def _list_gpus(resources: Fields) -> list[tuple[str, Tree]]:
    """Return the items of `gpus` with their paths. A short form becomes the items that it stands for."""
    node = resources.find("gpus")
    if not isinstance(node, Scalar):
        return resources.rows("gpus")
    try:
        gpus = parse_gpus(node.text)
    except Unclear as fault:
        resources.error("gpus", str(fault), "or list them, such as [{model: A100, vram: 8GB}]")
        return []
    path = join(resources.path, "gpus")
    resources.context.spend(len(gpus), path, node.mark)
    items = ({name: replace(node, value=text, text=text) for name, text in gpu.items()} for gpu in gpus)
    return [(path, Mapping(dict(item), node.mark, {})) for item in items]


def _gpu(gpu: Fields) -> GpuSpec:
    vendor = gpu.text("vendor")
    upper = vendor.upper()
    return GpuSpec(
        vendor=next((name for part, name in _VENDORS if part in upper), vendor),
        model=gpu.text("model"),
        vram_bytes=_optional(gpu, "vram", units.SIZES, units.GIB),
        index=gpu.integer("index", 0, MAX_GPUS) if gpu.find("index") is not None else None,
        pci_address=gpu.text("pci_address"),
        uuid=gpu.text("uuid"),
        min_memory_bytes=_optional(gpu, "min_memory", units.SIZES, units.GIB),
        min_cuda=_VERSION.read(gpu, "min_cuda"),
        min_compute_capability=_VERSION.read(gpu, "min_compute_capability"),
    )
