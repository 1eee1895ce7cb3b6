"""An allocation: what runs, with which resources, and what happens when it fails."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import ClassVar, Final, Self

from deployments.ensemble import limits, schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.backup import BackupSpec
from deployments.ensemble.fields.healthcheck import HealthcheckSpec
from deployments.ensemble.fields.lifetime import MAX_RETRY, RestartSpec
from deployments.ensemble.fields.policies import START_FIRST, AutoscaleSpec, RollbackSpec, UpdateSpec
from deployments.ensemble.fields.reader import (
    CurrentAllocation,
    FieldReader,
    MapShape,
    ParseContext,
    open_field_reader,
)
from deployments.ensemble.fields.records import FieldType, Spec, declare_field
from deployments.ensemble.fields.resources import SCHEMA as RESOURCES
from deployments.ensemble.fields.resources import ResourceSpec, read_resources
from deployments.ensemble.fields.volumes import VolumeSpec, iter_required_folders, read_volumes
from deployments.ensemble.names import HOST_NAME, LABEL, SECRET, is_host_name
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text.tree import Scalar, Tree
from deployments.ensemble.workload.execution_reader import SCHEMA as EXECUTION
from deployments.ensemble.workload.execution_reader import normalize_executor, read_execution
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.options import HOST, NO_NETWORK, SHARED_NETWORK
from deployments.formats.entries import PATH_MAX
from node.machines.rules.executors import (
    BUILT_IN_EXECUTORS,
    ExecutorAbilities,
    get_abilities,
    is_known_executor,
    list_executor_names,
)

# Whether the dependents of an allocation wait for its start or for its end.
STARTED, COMPLETED = "started", "completed"
READY_WHEN: Final = (STARTED, COMPLETED)
# An allocation may wait for these conditions of another. Here `started` does not include a passed health check.
HEALTHY: Final = "healthy"
CONDITIONS: Final = (STARTED, HEALTHY, COMPLETED)
# Docker's policies that do not restart a container after exit code 0.
MAY_COMPLETE: Final = ("no", "on-failure")
_LABEL_HINT: Final = "letters, digits and inner hyphens, at most 63"
FOLDER_PATH = re.compile(r"(/(?!\.\.?(/|$))[^/\0]+)+")


@dataclass(frozen=True)
class SupersededSpec(Spec):
    """A file that an upload lacks may be deleted, or may only have stayed at home. This tells the two apart.

    The job may write the paths again, so each version of its results notes the `version` under which it was made.
    """

    WHAT, REQUIRED = "superseded", ("version", "paths")

    version: int = declare_field(
        field_types.number(1, required="the number of this version of the deployment"),
        "the number of this version; the paths apply to the results of the others",
    )
    paths: tuple[str, ...] = declare_field(
        field_types.text_list(required="the paths, such as [out]"),
        "percent-encoded files and folders below `keep_changes`",
    )


class AllocationType(StrEnum):
    """Whether an allocation runs on, or once."""

    SERVICE = "service"
    TASK = "task"


@dataclass(frozen=True)
class KeySpec(Spec):
    """A key put into the allocation: the text `file`, or the value of a secret."""

    WHAT, REQUIRED = "a key", ("type",)

    type: str = declare_field(field_types.choice_with_default(("ssh", "gpg"), required=True), "kind of key")
    file: str = declare_field(field_types.text(), "the key itself")
    dest: str = declare_field(
        field_types.text(), "the path of the key file; an SSH key without a path is authorized to log in"
    )
    secret: str = declare_field(
        field_types.text(field_types.TextRule(SECRET, "such as DEPLOY_KEY", "is no name of a secret")),
        "the secret with the key",
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if self.type == "gpg":
            reader.find("dest", required="where it goes in the allocation")
        if self.secret:
            return replace(self, file="")
        reader.find("file", required="the key itself; or write `secret: NAME`")
        return self


def _read_wait_for(reader: FieldReader, key: str) -> Mapping[str, str]:
    names = [name for name, _, _ in reader.read_map(key)]
    conditions = reader.open_child(key, MapShape(key, frozenset(names))) if names else None
    hint = f"one of: {', '.join(CONDITIONS)}"
    return (
        {name: conditions.read_choice(name, CONDITIONS, STARTED, required=hint) for name in names}
        if conditions
        else {}
    )


def _load_execution(value: object) -> Workload:
    execution = field_types.make_type_loader(dict)(value)
    return Workload.from_params(execution["params"], execution["type"])


_TYPE: Final = field_types.choice_with_default(
    tuple(map(str, AllocationType)), required="service (runs on) or task (runs once)"
)
_RESOURCES: Final = field_types.externally_read(
    {
        "anyOf": [
            RESOURCES,
            schema_fragments.build_text_schema("the name of a template in the root's resources"),
        ]
    },
    ResourceSpec(),
    ResourceSpec.load,
    ResourceSpec.document,
)
_EXECUTION: Final = field_types.externally_read(
    EXECUTION,
    Workload(),
    _load_execution,
    lambda workload: {"type": workload.type, "params": workload.document()},
)
_DNS_NAME: Final = field_types.text(
    field_types.TextRule(
        is_host_name, "labels of letters, digits and inner hyphens, joined by dots", "is no host name"
    ),
    schema=schema_fragments.build_text_schema("", HOST_NAME.pattern),
)
_WAIT_FOR: Final = FieldType[Mapping[str, str]](
    schema_fragments.build_map_schema(
        schema_fragments.build_enum_schema(CONDITIONS, "what it waits for in that allocation"), ""
    ),
    {},
    _read_wait_for,
    field_types.make_map_loader(str),
)
_COPY_OF: Final = field_types.text(
    field_types.TextRule(LABEL, _LABEL_HINT, "is no name for a service"),
    schema=schema_fragments.build_text_schema("", LABEL.pattern),
)


@dataclass(frozen=True, kw_only=True)
class AllocationSpec(Spec):
    """One workload. Without a `restart` the site's limit of restarts holds.

    A condition in `wait_for` counts in the place of the other's `ready_when`. Only `EnsembleParseResult.written` has
    `replicas` and `spread`: the parser makes copies of them. The site draws a new `revision` also when only a
    secret's value changes.
    """

    WHAT, REQUIRED = "an allocation", ("type", "executor", "resources", "execution")
    OLDER: ClassVar = {"dnsname": "dns_name", "health_check": "healthcheck"}

    name: str
    type: str = declare_field(
        _TYPE, "a service runs until it is stopped; a task runs to completion", always=True
    )
    executor: str = declare_field(
        field_types.choice_with_default(BUILT_IN_EXECUTORS),
        "the executor that runs the allocation",
        always=True,
    )
    resources: ResourceSpec = declare_field(
        _RESOURCES, "the CPU, memory, disk and optional GPUs to reserve", always=True
    )
    workload: Workload = declare_field(_EXECUTION, key="execution", always=True)
    dns_name: str = declare_field(
        _DNS_NAME,
        "the host name by which other allocations reach it; default: the allocation's name",
        always=True,
    )
    failure_recovery: str = declare_field(
        field_types.choice_with_default(
            ("stay_down", "one_for_one", "one_for_all", "rest_for_one"), "stay_down"
        ),
        "which allocations are restarted when this allocation fails",
        always=True,
    )
    depends_on: tuple[str, ...] = declare_field(
        field_types.text_list(single="write `depends_on: [NAME]`"),
        "allocations on the same node that must start first",
    )
    wait_for: Mapping[str, str] = declare_field(
        _WAIT_FOR, "allocations on any node that must start first, each with a condition"
    )
    ready_when: str = declare_field(
        field_types.choice_with_default(READY_WHEN, STARTED),
        "task: whether dependent allocations wait for its start or for its completion",
    )
    provision: tuple[str, ...] = declare_field(
        field_types.text_list(), "names of top-level `scripts`, which run in this order before the start"
    )
    keys: tuple[KeySpec, ...] = declare_field(
        field_types.record_list(KeySpec), "SSH or GPG keys to install in the container"
    )
    volumes: tuple[VolumeSpec, ...] = declare_field(
        field_types.record_list(VolumeSpec), "volumes", key="volume"
    )
    healthcheck: HealthcheckSpec | None = declare_field(
        field_types.nested_record(HealthcheckSpec), "the check that decides whether the allocation is healthy"
    )
    restart: RestartSpec | None = declare_field(
        field_types.nested_record(RestartSpec), "the limit and the backoff of automatic restarts"
    )
    retry: int = declare_field(
        field_types.number(0, MAX_RETRY), "task: the number of retries after a failure"
    )
    max_runtime_ns: int = declare_field(
        field_types.duration_with_default(
            "the time limit after which the allocation fails", example="2h or 7d"
        ),
        key="max_runtime",
    )
    results: tuple[str, ...] = declare_field(
        field_types.text_list(single="write `results: [out]`"),
        "files and folders that the site keeps when the allocation ends",
    )
    keep_changes: str = declare_field(
        field_types.text(),
        "an absolute folder: the files that the allocation creates or changes in it are results, too",
    )
    superseded: SupersededSpec | None = declare_field(
        field_types.nested_record(SupersededSpec),
        "set by `run`: the paths at which a continued job gets its upload, and not its earlier results",
    )
    fresh_results: bool = declare_field(
        field_types.flag(), "task: every attempt starts without the results of the earlier ones"
    )
    move_after_ns: int = declare_field(
        field_types.duration_with_default(
            "task with results: when its machine has been offline for this long, it continues on another one from "
            "the last copy of its results, and may run twice until the first is reached",
            example="12h",
        ),
        key="move_after",
    )
    copy_of: str = declare_field(_COPY_OF, "the service of which it is a replica; `replicas` sets it")
    replicas: int = declare_field(
        field_types.number(0, limits.SERVICE_REPLICAS.most, default=1), "how many replicas run", stored=False
    )
    autoscale: AutoscaleSpec | None = declare_field(
        field_types.nested_record(AutoscaleSpec), "autoscaling: the number of its replicas follows its load"
    )
    spread: bool = declare_field(field_types.flag(), "its replicas go to different machines", stored=False)
    group: bool = declare_field(
        field_types.flag(), "its replicas learn their ranks, and start together or not at all"
    )
    update: UpdateSpec | None = declare_field(
        field_types.nested_record(UpdateSpec), "how a rolling update replaces the instances"
    )
    rollback: UpdateSpec | None = declare_field(
        field_types.nested_record(RollbackSpec), "how a rollback replaces the instances"
    )
    backup: BackupSpec | None = declare_field(
        field_types.nested_record(BackupSpec), "how its volumes are backed up"
    )
    revision: str = declare_field(
        field_types.text(), "set by the site whenever a version changes what the allocation runs"
    )

    @classmethod
    def build_property_schemas(cls) -> schema_fragments.Schema:
        volume = VolumeSpec.build_schema()
        either = [
            schema_fragments.build_array_schema({"anyOf": [schema_fragments.TEXT, volume]}, ""),
            schema_fragments.build_map_schema(volume, ""),
        ]
        about = "NAME:MOUNTPOINT entries, or maps that override fields of a top-level volume"
        return super().build_property_schemas() | {"volumes": {"description": about, "anyOf": either}}

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if self.type == AllocationType.SERVICE and self.retry:
            reader.error(
                "retry", "a service is not retried", "retry is for tasks; write `restart: {max: ..}`"
            )
        if self.type == AllocationType.SERVICE and self.ready_when == COMPLETED:
            reader.error(
                "ready_when", "a service does not complete", "write `type: task`, or a `healthcheck`"
            )
        # The folder of the changes is the last of the results, so that all code which stores them sees it.
        results = (
            *(path for path in self.results if path != self.keep_changes),
            *filter(None, [self.keep_changes]),
        )
        _check_results(reader, results, self.executor)
        if self.keep_changes and not FOLDER_PATH.fullmatch(self.keep_changes):
            reader.error("keep_changes", "it is no absolute path of a folder", "write `keep_changes: /work`")
        if self.workload.python:
            _check_python(reader, self)
        if self.move_after_ns:
            _check_move_after(reader, self)
        if self.autoscale:
            _check_autoscale(reader, self, self.autoscale)
        # Docker's restart policy asks for a recovery; the engine itself restarts nothing.
        restarts = self.workload.restart_policy not in ("", "no") and not reader.find("failure_recovery")
        # The network of another allocation exists only once that runs.
        implied = dict.fromkeys([*self.wait_for, *filter(None, [self.network_owner])])
        return replace(
            self,
            results=results,
            # A version has all copies that may ever run. `apply_replica_counts` leaves those that are wanted now.
            replicas=(self.autoscale.max or 1) if self.autoscale and not self.copy_of else self.replicas,
            failure_recovery="one_for_one" if restarts else self.failure_recovery,
            depends_on=(*self.depends_on, *(name for name in implied if name not in self.depends_on)),
        )

    def with_dependencies(self, names: Mapping[str, Sequence[str]]) -> AllocationSpec:
        """Return it with other dependencies in the place of those in `names`, under the same conditions."""
        pairs = [(old, new) for old in self.depends_on for new in names.get(old, (old,))]
        conditions = {new: self.wait_for[old] for old, new in pairs if old in self.wait_for}
        return replace(self, depends_on=tuple(new for _, new in pairs), wait_for=conditions)

    @property
    def abilities(self) -> ExecutorAbilities:
        """The abilities of its executor."""
        return get_abilities(self.executor)

    @property
    def service(self) -> str:
        """The name that it has in common with its other copies."""
        return self.copy_of or self.name

    @property
    def is_load_balanced(self) -> bool:
        """Whether a load balancer holds its names and public ports, so that they can change hands without a gap."""
        needs_balancer = bool(self.copy_of) or (self.update is not None and self.update.order == START_FIRST)
        own_address = self.in_ensemble_network and self.workload.network_mode != HOST
        return (
            needs_balancer
            and own_address
            and self.abilities.hands_over_names
            and self.type == AllocationType.SERVICE
        )

    @property
    def max_runtime_s(self) -> float:
        """The longest time that the allocation may run, 0 for any."""
        return self.max_runtime_ns / 1e9

    @property
    def named_results(self) -> tuple[str, ...]:
        """Its results without the folder of `keep_changes`."""
        return self.results[:-1] if self.keep_changes else self.results

    @property
    def keeps_results(self) -> bool:
        """Whether an attempt can start with the results of the one before. Only a container can be given files."""
        if self.fresh_results or self.workload.read_only:
            return False
        return (
            self.type == AllocationType.TASK
            and self.abilities.receives_files
            and bool(self.results or self.keep_changes)
        )

    @property
    def drain_s(self) -> float:
        """The time that the service has chosen for its open answers, 0 if it has chosen none."""
        return (self.workload.drain_period or 0) / 1e9

    @property
    def network_owner(self) -> str:
        """The allocation whose network it shares, empty for its own."""
        mode = self.workload.network_mode
        return mode.removeprefix(SHARED_NETWORK) if mode.startswith(SHARED_NETWORK) else ""

    @property
    def in_ensemble_network(self) -> bool:
        """Whether a container has an address of its own in the ensemble's network."""
        return not self.network_owner and self.workload.network_mode != NO_NETWORK

    @property
    def may_complete(self) -> bool:
        """Whether exit code 0 means success: for a task, and for a service whose restart policy allows that."""
        return self.type == AllocationType.TASK or self.workload.restart_policy in MAY_COMPLETE

    @property
    def needs_mount_options(self) -> bool:
        """Whether a release before 0.3 would give it other files than it asks for."""
        files = self.workload.files
        filled = {file.path for file in files if file.bundle}
        return (
            any(file.uid or file.gid for file in files)
            or any(volume.subpath or volume.nocopy for volume in self.volumes)
            or any(volume.read_only and volume.mount_destination in filled for volume in self.volumes)
            or any(iter_required_folders(self.volumes))
        )


@dataclass(frozen=True, slots=True)
class RootDefinitions:
    """The members of the root to which allocations may refer."""

    resources: dict[str, Tree] = field(default_factory=dict)
    volumes: dict[str, Tree] = field(default_factory=dict)
    scripts: frozenset[str] = frozenset()
    keys: Mapping[str, str] = field(default_factory=dict)


def read_allocation(
    context: ParseContext, name: str, node: Tree, mark: SourcePosition, roots: RootDefinitions
) -> AllocationSpec | None:
    """Return the allocation `name`, or None if it is no map."""
    path = join_field_path("allocations", name)
    if not LABEL.fullmatch(name):
        hint = _LABEL_HINT
        if is_host_name(name):
            hint = "no dots: ids are written node.allocation; use `dns_name` for a name with dots"
        context.report.error(path, mark, f"{name[:80]!r} is no name for an allocation", hint)
    reader = open_field_reader(context, AllocationSpec.get_shape(), node, path, mark)
    if reader is None:
        return None
    declared_executor = _read_executor(reader)
    executor = normalize_executor(declared_executor)
    dns_name = _DNS_NAME.read(reader, "dns_name") or name
    context.within = CurrentAllocation(name, dns_name, executor)
    resources = ResourceSpec()
    if resources_node := reader.find("resources", required="write `resources: {cpu: .., ram: .., disk: ..}`"):
        resources = read_resources(
            context,
            resources_node,
            join_field_path(path, "resources"),
            reader.node.locate_key("resources"),
            roots.resources,
        )
    return AllocationSpec.read(
        reader,
        name=name,
        executor=executor,
        dns_name=dns_name,
        resources=resources,
        workload=read_execution(reader, declared_executor),
        volumes=read_volumes(reader, roots.volumes, executor),
        provision=_read_provision(reader, roots),
        keys=_read_keys(reader, roots, executor),
    )


def _read_executor(reader: FieldReader) -> str:
    node = reader.items.get("executor")
    # The text counts, because `null` names an executor here, though YAML reads it as nothing.
    if isinstance(node, Scalar) and is_known_executor(node.text):
        return node.text
    names = list_executor_names()
    return reader.read_choice("executor", names, "", required=f"one of: {', '.join(names)}")


def _read_provision(reader: FieldReader, roots: RootDefinitions) -> tuple[str, ...]:
    names = []
    for path, item in reader.read_list("provision"):
        if isinstance(item, Scalar) and item.text in roots.scripts:
            names.append(item.text)
        else:
            shown = item.text if isinstance(item, Scalar) else ""
            reader.report.error(
                path,
                item.mark,
                f"no script {shown[:60]!r} in the root's `scripts`",
                reader.report.suggest(shown, roots.scripts) or "define it there: `scripts: {NAME: |...}`",
            )
    return tuple(names)


def _check_autoscale(reader: FieldReader, spec: AllocationSpec, autoscale: AutoscaleSpec) -> None:
    if spec.type != AllocationType.SERVICE or spec.group:
        reader.error("autoscale", "tasks and groups have a fixed number of replicas", "write `replicas`")
    elif reader.find("replicas") is not None:
        reader.error(
            "replicas", "`autoscale` decides the number of its replicas", "change `min` and `max` there"
        )
    own = [volume for volume in spec.volumes if not (volume.read_only or volume.shared or volume.unnamed)]
    if own and autoscale.max > 1:
        reader.error(
            "autoscale",
            f"its replicas would write to the volume {(own[0].src or own[0].name)[:63]} together",
            "mount it read-only, or write `shared: true` for it if they get along with that",
        )


def _check_python(reader: FieldReader, spec: AllocationSpec) -> None:
    workload = spec.workload
    if spec.type != AllocationType.TASK:
        reader.error("type", "only a task can have `python`", "give a service an image with its packages")
    elif workload.keep_container or workload.read_only or spec.provision:
        message = "`python` excludes `keep_container`, `read_only` and `provision`"
        reader.error("execution", message, "leave them out, or build an image with the packages")


def _check_move_after(reader: FieldReader, spec: AllocationSpec) -> None:
    if spec.volumes:
        message = "volumes cannot leave a machine that is offline"
        reader.error("move_after", message, "keep the files in `results`, or leave it out")
    elif not spec.keeps_results:
        message = "only a container task that keeps its results can continue on another machine"
        reader.error("move_after", message, "name its `results`, or leave it out")


def _check_results(reader: FieldReader, paths: tuple[str, ...], executor: str) -> None:
    if paths and not get_abilities(executor).returns_results:
        reader.error("results", f"the executor {executor} keeps no results", "leave it out")
    for index, path in enumerate(paths):
        if ".." in path.split("/") or not path.strip("/") or "\0" in path or len(path) > PATH_MAX:
            reader.report.error(
                join_field_path(join_field_path(reader.path, "results"), index),
                reader.node.locate_key("results"),
                f"{path[:60]!r} is no path of a file or folder inside",
                f"such as out or /data/out, at most {PATH_MAX} characters",
            )


def _read_keys(reader: FieldReader, roots: RootDefinitions, executor: str) -> tuple[KeySpec, ...]:
    keys = []
    if reader.find("keys") is not None and not get_abilities(executor).receives_files:
        mark = reader.node.locate_key("keys")
        reader.report.warn(
            join_field_path(reader.path, "keys"),
            mark,
            "has no effect: only containers get keys",
            "leave it out",
        )
    for path, item in reader.read_list("keys"):
        if isinstance(item, Scalar) and isinstance(item.value, str):
            if item.text not in roots.keys:
                hint = reader.report.suggest(item.text, roots.keys) or "write `- {type: ssh, file: ..}`"
                reader.report.error(path, item.mark, f"no key {item.text[:60]!r} in the root's `keys`", hint)
                continue
            reader.report.warn(
                path, item.mark, "a key's name is an older form", "write `- {type: ssh, file: ..}`"
            )
            keys.append(KeySpec("ssh", roots.keys[item.text]))
            continue
        key_reader = open_field_reader(reader.context, KeySpec.get_shape(), item, path)
        key = key_reader and KeySpec.read(key_reader)
        if key and len(key.file.split()) == 1:
            message = "is no key, and no node can read your files: it has no effect"
            reader.report.warn(
                join_field_path(path, "file"), item.mark, message, "write `file: ${file:NAME}`"
            )
        elif key:
            keys.append(key)
    return tuple(keys)
