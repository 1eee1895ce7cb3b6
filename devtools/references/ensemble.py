"""The reference of an ensemble's fields, from the schema that the parser declares."""

from collections.abc import Iterator, Mapping
from typing import Any

from deployments.ensemble.schema import ensemble_schema
from deployments.ensemble.unsupported_fields import IGNORED_FIELDS
from deployments.ensemble.workload.execution_reader import SHAPES
from devtools.references.tables import page, table

INTRODUCTION = """\
# Ensemble file reference

This page lists every field of an ensemble, the YAML or JSON file that describes a deployment.
[Ensembles](../services/ensembles.md) explains how the fields work together, and editors can use the
[JSON Schema](../ensemble.schema.json).

Each heading is a path in the file, without the names that you choose. For example, `cores` in this file is described
under [allocations.resources.cpu](#allocationsresourcescpu):

```yaml
allocations:
  web:
    type: service
    executor: docker
    resources:
      cpu: {cores: 0.5}
      ram: {size: 256MiB}
      disk: {size: 1GiB}
    execution: {type: docker, image: nginx}
    healthcheck: {type: tcp, port: 80, interval: 10s}
nodes:
  main:
    allocations: [web]
```

Write a duration with its unit, such as `10s`, `1m30s` or `2d`, because a bare number means nanoseconds. A description
that begins with an executor or a type, such as "docker:" or "task:", applies only to that executor or type."""
# The schema ends the description of every duration with these words.
DURATION = ", such as 30s; a bare number is nanoseconds"
IGNORED = {path.replace(".*", ""): reason for path, reason in IGNORED_FIELDS.items()}
SECTION_NOTES = {
    "weights": "Each field weighs one property of a machine that bids. A higher weight makes it count more.",
    "Root": "Anchors and merge keys work, and a duplicate key is an error. Allocation names have 1 to 63 letters, "
    "digits and inner hyphens. `metadata.external_volumes` lists volumes, separated by spaces, that must already "
    "exist and that `delete --volumes` keeps.",
    "allocations.execution": "`cmd` and `entrypoint` are lists of arguments, so a shell command is "
    '`[sh, -c, "..."]`. Any `restart_policy` except `no` implies `failure_recovery: one_for_one`. `labels` cannot '
    "begin with `dms.`, and are not set on another site. `cpuset` reserves no cores. A VM's `kernel_image` is a "
    "bzImage, or an ELF kernel with `CONFIG_PVH`. The type `firecracker` also runs in QEMU: its kernel needs virtio "
    "over PCI, and a reboot or a panic ends it as completed.",
    "allocations.execution.pre_start": "Up to 20 hooks of each kind run in order, for every replica and every "
    "restart, and their output goes to the log. A failure skips the remaining hooks. `pre_start` hooks have an hour "
    "in total, and the attempt fails if one fails. They get the allocation's volumes, files, networks, variables and "
    "limits, but not its user, working directory, entrypoint, GPUs or extra rights.",
    "allocations.execution.post_start": "`post_start` hooks have an hour in total, and a failure kills the "
    "container. `pre_stop` hooks have the `stop_grace_period`, but at least 30 s, and the stop continues after a "
    "failure. They do not run if the container is killed, or its lease has expired.",
    "allocations.healthcheck": "`interval` is at least half a second, and `timeout` at most 60 s. `http` and `tcp` "
    "checks use IPv4 without TLS, and follow no redirects. `type: image` changes the timing of the image's "
    "`HEALTHCHECK`, and `type: none` disables it. The executor `process` supports only `command`, and `vm` only "
    "`http`, with a `start_period` of 5 minutes by default.",
    "allocations.healthcheck.response": "The first 64 KiB are compared. By default, an HTTP body must equal the "
    "value, and the output of a command or a TCP port must contain it.",
    "allocations.rollback": "Without this map, a rollback inherits only the `order` of `update`.",
    "supervisor": "`OneForOne` restarts the failed allocation, `AllForOne` the whole group, and `RestForOne` the "
    "failed allocation and those after it in the order of `depends_on`. The innermost supervisor acts first, and its "
    "parent takes over when the restart limit is used up.",
}
KINDS = {"array": "list", "object": "map", "string": "text", "integer": "number", "boolean": "true or false"}

Schema = Mapping[str, Any]


def ensemble_page() -> str:
    """Return the page in Markdown."""
    executors = [
        (f"`{name}`", ", ".join(f"`{field}`" for field in sorted(shape.known - {"type"})))
        for name, shape in SHAPES.items()
    ]
    return page(
        INTRODUCTION,
        *_section("", ensemble_schema(), []),
        "## Fields by executor",
        "`execution` accepts only the fields of its executor. The executor `null` accepts any, and runs nothing.",
        table(("executor", "fields"), executors),
    )


def _section(path: str, schema: Schema, seen: list[tuple[Schema, str]]) -> Iterator[str]:
    """Yield the table of a map, and then those of the maps inside it. Equal maps are listed once."""
    fields = schema["properties"]
    yield f"{'###' if path.count('.') > 1 else '##'} {path or 'Root'}"
    if note := SECTION_NOTES.get(path or "Root"):
        yield note
    if same := next((other for known, other in seen if known == fields), None):
        yield f"The fields are the same as in `{same}`."
        return
    seen.append((fields, path))
    rows = [_row(path, name, field, name in schema.get("required", ())) for name, field in fields.items()]
    yield table(("field", "value", "meaning", "default"), rows)
    for name, field in fields.items():
        if inner := _map_in(field):
            yield from _section(f"{path}.{name}".lstrip("."), inner, seen)


def _map_in(schema: Schema) -> Schema | None:
    """Return the map with known fields that a field is, or that its items are."""
    if "properties" in schema:
        return schema
    if schema.get("$ref"):
        # The supervisor has a definition of its own, because its children are supervisors.
        definition: Schema = ensemble_schema()["$defs"][schema["$ref"].rpartition("/")[2]]
        return definition
    inner = (schema.get("items"), schema.get("additionalProperties"), *schema.get("anyOf", ()))
    candidates = (
        subschema for subschema in inner if isinstance(subschema, Mapping) and "$ref" not in subschema
    )
    return next(filter(None, map(_map_in, candidates)), None)


def _row(path: str, name: str, field: Schema, required: bool) -> tuple[str, str, str, str]:
    about = IGNORED.get(f"{path}.{name}") or str(field.get("description", ""))
    meaning = about.removesuffix(DURATION).replace("*", r"\*")
    default = field.get("default")
    written = "" if default is None else f"`{str(default).lower() if isinstance(default, bool) else default}`"
    value = "duration" if about.endswith(DURATION) else _value(field)
    return f"`{name}`", value, meaning, "required" if required else written


def _value(field: Schema) -> str:
    if "enum" in field:
        return ", ".join(f"`{word}`" for word in field["enum"])
    if "anyOf" in field:
        return " or ".join(dict.fromkeys(filter(None, map(_value, field["anyOf"]))))
    if field.get("maximum", 2**31) < 2**31 - 1 and "minimum" in field:
        return f"{field['minimum']:,.15g} to {field['maximum']:,.15g}"
    kinds = field.get("type", "object" if "$ref" in field else ())
    return " or ".join(KINDS.get(kind, kind) for kind in ([kinds] if isinstance(kinds, str) else kinds))
