"""The `resources` of an allocation: a map, the name of a template, or a map that changes a template."""

from collections import abc
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any

from capabilities.rules import units
from deployments.ensemble import schema_fragments
from deployments.ensemble.choices import FREE, LIMIT, OFFER
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader, MapShape, ParseContext, open_field_reader
from deployments.ensemble.fields.records import Spec, declare_field
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text.shorthand import EXAMPLES, ShorthandError, parse_gpus
from deployments.ensemble.text.tree import Mapping, Scalar, Tree

_SIZE = schema_fragments.build_amount_schema("the amount to reserve, such as 1, 512MiB or 2GB", "GiB")
_CLOCK = schema_fragments.build_amount_schema("such as 2.4GHz", "GHz")
_LIMIT: schema_fragments.Schema = {
    "description": "the maximum usage: an amount, or `offer` for all that the node offers",
    "anyOf": [{"type": "number", "exclusiveMinimum": 0}, schema_fragments.TEXT],
}
_SPEED = schema_fragments.build_amount_schema("bytes a second", "bytes")
_VERSION = field_types.text(
    field_types.TextRule(r"[0-9]{1,3}(\.[0-9]{1,2})?", "write a version such as 12 or 8.6"),
    schema={"anyOf": [{"type": "number"}, schema_fragments.TEXT]},
)
CPU: schema_fragments.Schema = {
    "cores": {
        "type": "number",
        "exclusiveMinimum": 0,
        "description": "the number of cores to reserve, such as 1 or 0.5",
    },
    LIMIT: _LIMIT,
    "architecture": schema_fragments.ANY_TEXT,
    "clock_speed": _CLOCK,
    "model": schema_fragments.ANY_TEXT,
    "vendor": schema_fragments.ANY_TEXT,
    "threads": schema_fragments.COUNT,
    "cache_size": schema_fragments.build_amount_schema("cache", "bytes"),
}
RAM: schema_fragments.Schema = {
    "size": _SIZE,
    LIMIT: _LIMIT,
    "clock_speed": _CLOCK,
    "type": schema_fragments.ANY_TEXT,
}
DISK: schema_fragments.Schema = {
    "size": {**_SIZE, "anyOf": [{"type": "number", "minimum": 0}, schema_fragments.TEXT]},
    LIMIT: {
        **_LIMIT,
        "description": "the maximum usage: an amount, `free` for the free space, or `offer` for the whole offer",
    },
    "type": schema_fragments.ANY_TEXT,
    "model": schema_fragments.ANY_TEXT,
    "vendor": schema_fragments.ANY_TEXT,
    "interface": schema_fragments.ANY_TEXT,
    "read_speed": _SPEED,
    "write_speed": _SPEED,
}


@dataclass(frozen=True)
class GpuSpec(Spec):
    """A GPU that an allocation needs. An empty field matches any."""

    WHAT = "a GPU"

    vendor: str = declare_field(field_types.text(), "NVIDIA, AMD or Intel")
    model: str = declare_field(field_types.text(), "words of the model's name, such as A100 or RTX4090")
    vram_bytes: int = declare_field(
        field_types.externally_read(_SIZE, 0, field_types.make_type_loader(int)),
        "the GPU memory to reserve, so that allocations can share a GPU; a bare number is in GiB",
        key="vram",
    )
    index: int | None = declare_field(
        field_types.externally_read(schema_fragments.COUNT, None, field_types.make_type_loader(int))
    )
    pci_address: str = declare_field(field_types.text())
    uuid: str = declare_field(field_types.text())
    min_memory_bytes: int = declare_field(
        field_types.externally_read(_SIZE, 0, field_types.make_type_loader(int)),
        "the minimum memory of the GPU, such as 24GB",
        key="min_memory",
    )
    min_cuda: str = declare_field(_VERSION, "the minimum CUDA version of the driver, such as 12.4")
    min_compute_capability: str = declare_field(_VERSION, "the minimum CUDA compute capability, such as 7.5")

    @property
    def has_minimums(self) -> bool:
        """Whether it has a `min_` field."""
        return bool(self.min_memory_bytes or self.min_cuda or self.min_compute_capability)


@dataclass(frozen=True, slots=True)
class ResourceSpec:
    """The resources that an allocation needs. `details` holds the optional members of cpu, ram and disk."""

    cpu_centicores: int = 0
    ram_bytes: int = 0
    disk_bytes: int = 0
    gpus: tuple[GpuSpec, ...] = ()
    details: abc.Mapping[str, abc.Mapping[str, Any]] = field(default_factory=dict)

    @property
    def uses_free_disk(self) -> bool:
        """Whether it may write beyond its reservation for as long as there is free space."""
        return self.details.get("disk", {}).get(LIMIT) == FREE

    def without_free_disk(self) -> ResourceSpec:
        """Return the resources for a release that does not know `limit: free`. The reservation is the limit there."""
        if not self.uses_free_disk:
            return self
        disk = {key: value for key, value in self.details["disk"].items() if key != LIMIT}
        details = {**self.details, "disk": disk}
        return replace(self, details={part: values for part, values in details.items() if values})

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
        body = field_types.make_type_loader(dict)(document)
        details = {
            part: {key: value for key, value in body[part].items() if key not in ("cores", "size")}
            for part in ("cpu", "ram", "disk")
        }
        return cls(
            cpu_centicores=units.to_centicores(Decimal(str(body["cpu"]["cores"]))),
            ram_bytes=body["ram"]["size"],
            disk_bytes=body["disk"]["size"],
            gpus=tuple(map(GpuSpec.load, body.get("gpus", ()))),
            details={part: values for part, values in details.items() if values},
        )


FIELD_SCHEMAS: schema_fragments.Schema = {
    "cpu": schema_fragments.build_object_schema(CPU, "processor", "cores"),
    "ram": schema_fragments.build_object_schema(RAM, "memory", "size"),
    "disk": schema_fragments.build_object_schema(DISK, "disk", "size"),
    "gpus": {
        "description": f"a list with one entry per GPU, or {EXAMPLES}",
        "anyOf": [
            schema_fragments.build_array_schema(
                GpuSpec.build_schema("one GPU; an omitted field matches any GPU"),
                "one entry per GPU",
            ),
            schema_fragments.COUNT,
            schema_fragments.TEXT,
        ],
    },
}
SCHEMA = schema_fragments.build_object_schema(FIELD_SCHEMAS, "what it needs")

_CPU = MapShape("cpu", CPU.keys(), {"clockspeed": "clock_speed", "cachesize": "cache_size"})
_RAM = MapShape("ram", RAM.keys(), {"clockspeed": "clock_speed"})
_DISK = MapShape("disk", DISK.keys(), {"readspeed": "read_speed", "writespeed": "write_speed"})
_RESOURCES = MapShape("resources", FIELD_SCHEMAS.keys(), {"gpu": "gpus"})

_VENDORS = (("NVIDIA", "NVIDIA"), ("AMD", "AMD/ATI"), ("ATI", "AMD/ATI"), ("INTEL", "Intel"))
MAX_GPUS = 1024


def apply_resource_template(
    context: ParseContext, node: Tree, path: str, templates: dict[str, Tree]
) -> Tree | None:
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
        return merge_with_template(context, template, node, path)
    context.spend(template.units, path, node.mark)
    return template


def merge_with_template(context: ParseContext, base: Mapping, over: Mapping, path: str) -> Mapping:
    """Return `base` with the members of `over` on top; maps inside are merged one level down."""
    context.spend(base.units + over.units, path, over.mark)
    items = dict(base.items)
    marks = dict(base.marks)
    for key, value in over.items.items():
        below = items.get(key)
        if isinstance(below, Mapping) and isinstance(value, Mapping):
            value = Mapping(below.items | value.items, value.mark, below.marks | value.marks)
        items[key] = value
        marks[key] = over.locate_key(key)
    items.pop("name", None)
    return Mapping(items, over.mark, marks)


def read_resources(
    context: ParseContext, node: Tree, path: str, mark: SourcePosition, templates: dict[str, Tree]
) -> ResourceSpec:
    """Return the resources that the allocation needs."""
    merged = apply_resource_template(context, node, path, templates)
    top = None if merged is None else open_field_reader(context, _RESOURCES, merged, path, mark)
    if top is None:
        return ResourceSpec()
    cores = 0
    details: dict[str, dict[str, Any]] = {}
    if cpu := top.open_child("cpu", _CPU, required="write `cpu: {cores: 1}`"):
        cores = _read_cores(cpu)
        details["cpu"] = _read_text_fields(cpu, "architecture", "model", "vendor") | _read_cores_limit(
            cpu, cores
        )
        if clock := _read_optional_quantity(cpu, "clock_speed", units.CLOCKS, units.GHZ):
            details["cpu"]["clock_speed"] = clock
        if threads := cpu.read_integer("threads", 0, 1 << 20):
            details["cpu"]["threads"] = threads
        if cache := _read_optional_quantity(cpu, "cache_size", units.SIZES, 1):
            details["cpu"]["cache_size"] = cache
    ram = 0
    if memory := top.open_child("ram", _RAM, required="write `ram: {size: 1}` (GiB)"):
        ram = _read_size(memory)
        details["ram"] = _read_text_fields(memory, "type") | _read_size_limit(memory, ram)
        if clock := _read_optional_quantity(memory, "clock_speed", units.CLOCKS, units.GHZ):
            details["ram"]["clock_speed"] = clock
    disk = 0
    if storage := top.open_child("disk", _DISK, required="write `disk: {size: 1}` (GiB)"):
        uses_free_disk = _has_limit(storage, FREE)
        # A workload with a limit can write without a disk of its own. With `free`, it still reserves some.
        disk = _read_size(storage, may_be_zero=storage.find(LIMIT) is not None and not uses_free_disk)
        details["disk"] = _read_text_fields(storage, "type", "model", "vendor", "interface")
        details["disk"] |= {LIMIT: FREE} if uses_free_disk else _read_size_limit(storage, disk)
        for key in ("read_speed", "write_speed"):
            if speed := _read_optional_quantity(storage, key, units.SIZES, 1):
                details["disk"][key] = speed
    gpus = [
        _read_gpu(gpu)
        for item_path, item in _list_gpus(top)
        if (gpu := open_field_reader(context, GpuSpec.get_shape(), item, item_path))
    ]
    if len(gpus) > MAX_GPUS:
        top.error("gpus", f"more than {MAX_GPUS} GPUs", "spread them over several allocations")
    return ResourceSpec(
        cores, ram, disk, tuple(gpus), {part: values for part, values in details.items() if values}
    )


def _read_cores(cpu: FieldReader) -> int:
    value = cpu.read_number("cores", required="the number of cores, such as 1 or 0.5")
    if value is None:
        return 0
    if value <= 0:
        cpu.error("cores", "cores must be positive", "such as 1 or 0.5")
        return 0
    try:
        return units.to_centicores(value)
    except units.InvalidQuantityError as error:
        cpu.error("cores", str(error))
        return 0


def _read_size(part: FieldReader, *, may_be_zero: bool = False) -> int:
    hint = "a size such as 1 (GiB), 512MiB or 2GB"
    amount = part.read_quantity("size", units.SIZES, units.GIB, required=hint)
    if amount is not None and (amount < 0 or not amount and not may_be_zero):
        part.error("size", "size must be positive", hint)
    return amount or 0


def _has_limit(part: FieldReader, keyword: str) -> bool:
    node = part.items.get(LIMIT)
    return isinstance(node, Scalar) and node.text == keyword


def _read_cores_limit(cpu: FieldReader, reserved: int) -> dict[str, Any]:
    """Return the limit of the cores, if there is one."""
    if _has_limit(cpu, OFFER):
        return {LIMIT: OFFER}
    value = cpu.read_number(LIMIT)
    if value is None:
        return {}
    if value * 100 < reserved:
        cpu.error(LIMIT, "the limit is below what is reserved", f"at least {reserved / 100:g}, or {OFFER}")
        return {}
    return {LIMIT: int(value) if value == value.to_integral_value() else float(value)}


def _read_size_limit(part: FieldReader, reserved: int) -> dict[str, Any]:
    """Return the limit of a size, if there is one."""
    if _has_limit(part, OFFER):
        return {LIMIT: OFFER}
    amount = part.read_quantity(LIMIT, units.SIZES, units.GIB)
    if amount is None:
        return {}
    if amount < max(reserved, 1):
        part.error(LIMIT, "the limit is below what is reserved", f"at least the size and above 0, or {OFFER}")
        return {}
    return {LIMIT: amount}


def _read_optional_quantity(part: FieldReader, key: str, unit_factors: dict[str, int], default: int) -> int:
    """Return an amount that may be missing, empty or 0."""
    node = part.find(key)
    if node is None or (isinstance(node, Scalar) and not node.text):
        return 0
    amount = part.read_quantity(key, unit_factors, default) or 0
    if amount < 0:
        part.error(key, f"{key} must not be negative")
    return amount


def _read_text_fields(part: FieldReader, *keys: str) -> dict[str, Any]:
    values = {key: part.read_text(key, may_be_empty=True) for key in keys if key in part.items}
    return {key: text for key, text in values.items() if text}


def _list_gpus(resources: FieldReader) -> list[tuple[str, Tree]]:
    """Return the items of `gpus` with their paths. A short form becomes the items that it stands for."""
    node = resources.find("gpus")
    if not isinstance(node, Scalar):
        return resources.read_list("gpus")
    try:
        gpus = parse_gpus(node.text)
    except ShorthandError as error:
        resources.error("gpus", str(error), "or list them, such as [{model: A100, vram: 8GB}]")
        return []
    path = join_field_path(resources.path, "gpus")
    resources.context.spend(len(gpus), path, node.mark)
    items = ({name: replace(node, value=text, text=text) for name, text in gpu.items()} for gpu in gpus)
    return [(path, Mapping(dict(item), node.mark, {})) for item in items]


def _read_gpu(gpu: FieldReader) -> GpuSpec:
    vendor = gpu.read_text("vendor")
    upper = vendor.upper()
    return GpuSpec(
        vendor=next((name for part, name in _VENDORS if part in upper), vendor),
        model=gpu.read_text("model"),
        vram_bytes=_read_optional_quantity(gpu, "vram", units.SIZES, units.GIB),
        index=gpu.read_integer("index", 0, MAX_GPUS) if gpu.find("index") is not None else None,
        pci_address=gpu.read_text("pci_address"),
        uuid=gpu.read_text("uuid"),
        min_memory_bytes=_read_optional_quantity(gpu, "min_memory", units.SIZES, units.GIB),
        min_cuda=_VERSION.read(gpu, "min_cuda"),
        min_compute_capability=_VERSION.read(gpu, "min_compute_capability"),
    )
