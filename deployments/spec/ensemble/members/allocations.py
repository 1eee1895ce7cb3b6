"""An allocation: what runs, with which resources, and what happens when it fails."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import ClassVar, Final, Self

from deployments.spec.ensemble import fragments, limits
from deployments.spec.ensemble.members import forms
from deployments.spec.ensemble.members.autoscale import AutoscaleSpec
from deployments.spec.ensemble.members.backup import BackupSpec
from deployments.spec.ensemble.members.fields import Context, Fields, Shape, Within, fields
from deployments.spec.ensemble.members.healthcheck import HealthcheckSpec
from deployments.spec.ensemble.members.lifetime import MAX_RETRY, RestartSpec
from deployments.spec.ensemble.members.records import Form, Spec, member
from deployments.spec.ensemble.members.resources import SCHEMA as RESOURCES
from deployments.spec.ensemble.members.resources import ResourceSpec, read_resources
from deployments.spec.ensemble.members.updates import START_FIRST, RollbackSpec, UpdateSpec
from deployments.spec.ensemble.members.volumes import VolumeSpec, folders_needed, read_volumes
from deployments.spec.ensemble.names import HOST_NAME, LABEL, SECRET, is_host_name
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.tree import Scalar, Tree
from deployments.spec.ensemble.workload.model import EXECUTORS, Workload
from deployments.spec.ensemble.workload.options import HOST, NO_NETWORK, SHARED_NETWORK
from deployments.spec.ensemble.workload.reading import SCHEMA as EXECUTION
from deployments.spec.ensemble.workload.reading import read_execution, runner_of
from deployments.spec.formats.entries import PATH_MAX

# Whether the dependents of an allocation wait for its start or for its end.
STARTED, COMPLETED = "started", "completed"
READY_WHEN: Final = (STARTED, COMPLETED)
# An allocation may wait for these conditions of another. Here `started` does not include a passed health check.
HEALTHY: Final = "healthy"
CONDITIONS: Final = (STARTED, HEALTHY, COMPLETED)
# Docker's policies that do not restart a container after exit code 0.
MAY_COMPLETE: Final = ("no", "on-failure")
_LABEL_HINT: Final = "letters, digits and inner hyphens, at most 63"


class AllocationType(StrEnum):
    """Whether an allocation runs on, or once."""

    SERVICE = "service"
    TASK = "task"


@dataclass(frozen=True)
class KeySpec(Spec):
    """A key put into the allocation: the text `file`, or the value of a secret."""

    WHAT, REQUIRED = "a key", ("type",)

    type: str = member(forms.word(("ssh", "gpg"), required=True), "kind of key")
    file: str = member(forms.text(), "the key itself")
    dest: str = member(forms.text(), "where its file lies; an SSH key without it may log in")
    secret: str = member(
        forms.text(forms.Rule(SECRET, "such as DEPLOY_KEY", "is no name of a secret")),
        "the secret with the key",
    )

    def checked(self, written: Fields) -> Self:
        if self.type == "gpg":
            written.find("dest", required="where it goes in the allocation")
        if self.secret:
            return replace(self, file="")
        written.find("file", required="the key itself; or write `secret: NAME`")
        return self


def _wait_for(written: Fields, key: str) -> Mapping[str, str]:
    names = [name for name, _, _ in written.names(key)]
    listed = written.child(key, Shape(key, frozenset(names))) if names else None
    hint = f"one of: {', '.join(CONDITIONS)}"
    return {name: listed.choice(name, CONDITIONS, STARTED, required=hint) for name in names} if listed else {}


def _stored_execution(value: object) -> Workload:
    execution = forms.stored_as(dict)(value)
    return Workload.of(execution["params"], execution["type"])


_TYPE: Final = forms.word(tuple(map(str, AllocationType)), required="service (runs on) or task (runs once)")
_RESOURCES: Final = forms.apart(
    {"anyOf": [RESOURCES, fragments.text("the name of a template in the root's resources")]},
    ResourceSpec(),
    ResourceSpec.load,
    ResourceSpec.document,
)
_EXECUTION: Final = forms.apart(
    EXECUTION,
    Workload(),
    _stored_execution,
    lambda workload: {"type": workload.type, "params": workload.document()},
)
_DNS_NAME: Final = forms.text(
    forms.Rule(
        is_host_name, "labels of letters, digits and inner hyphens, joined by dots", "is no host name"
    ),
    schema=fragments.text("", HOST_NAME.pattern),
)
_WAIT_FOR: Final = Form[Mapping[str, str]](
    fragments.named(fragments.one_of(CONDITIONS, "what it waits for in that allocation"), ""),
    {},
    _wait_for,
    forms.map_of(str),
)
_COPY_OF: Final = forms.text(
    forms.Rule(LABEL, _LABEL_HINT, "is no name for a service"), schema=fragments.text("", LABEL.pattern)
)


@dataclass(frozen=True, kw_only=True)
class AllocationSpec(Spec):
    """One workload. Without a `restart` the site's limit of restarts holds.

    A condition in `wait_for` counts in the place of the other's `ready_when`. Only `Parsed.written` has `replicas` and
    `spread`: the parser makes copies of them. The site draws a new `revision` also when only a secret's value changes.
    """

    WHAT, REQUIRED = "an allocation", ("type", "executor", "resources", "execution")
    OLDER: ClassVar = {"dnsname": "dns_name", "health_check": "healthcheck"}

    name: str
    type: str = member(_TYPE, "service runs on, task runs once", always=True)
    executor: str = member(forms.word(EXECUTORS), "what runs it", always=True)
    resources: ResourceSpec = member(_RESOURCES, "what it needs: cpu, ram and disk, maybe gpus", always=True)
    workload: Workload = member(_EXECUTION, key="execution", always=True)
    dns_name: str = member(_DNS_NAME, "its name for the others; default: the allocation's name", always=True)
    failure_recovery: str = member(
        forms.word(("stay_down", "one_for_one", "one_for_all", "rest_for_one"), "stay_down"),
        "what a failure does",
        always=True,
    )
    depends_on: tuple[str, ...] = member(
        forms.names(single="write `depends_on: [NAME]`"), "allocations on the same node that start before"
    )
    wait_for: Mapping[str, str] = member(
        _WAIT_FOR, "allocations on any node that start before it, each with a condition"
    )
    ready_when: str = member(
        forms.word(READY_WHEN, STARTED), "task: what depends on it waits for its start or its end"
    )
    provision: tuple[str, ...] = member(
        forms.names(), "scripts of the root, run in this order before the start"
    )
    keys: tuple[KeySpec, ...] = member(forms.records(KeySpec), "keys put inside")
    volumes: tuple[VolumeSpec, ...] = member(forms.records(VolumeSpec), "volumes", key="volume")
    healthcheck: HealthcheckSpec | None = member(forms.record(HealthcheckSpec), "how to see that it works")
    restart: RestartSpec | None = member(forms.record(RestartSpec), "how often it may be started again")
    retry: int = member(forms.number(0, MAX_RETRY), "task: how often it is run again after a failure")
    max_runtime_ns: int = member(
        forms.period("the longest time that it may run", example="2h or 7d"), key="max_runtime"
    )
    results: tuple[str, ...] = member(
        forms.names(single="write `results: [out]`"), "files and folders that the site keeps when it ends"
    )
    fresh_results: bool = member(
        forms.flag(), "task: after an eviction it starts without its earlier results"
    )
    copy_of: str = member(_COPY_OF, "the service of which it is one copy; replicas sets it")
    replicas: int = member(
        forms.number(0, limits.SERVICE_COPIES.most, default=1), "how many copies run", stored=False
    )
    autoscale: AutoscaleSpec | None = member(forms.record(AutoscaleSpec), "its copies follow its load")
    spread: bool = member(forms.flag(), "its copies go to different machines", stored=False)
    group: bool = member(forms.flag(), "its copies learn their ranks, and start together or not at all")
    update: UpdateSpec | None = member(forms.record(UpdateSpec), "how a new version replaces its instances")
    rollback: UpdateSpec | None = member(
        forms.record(RollbackSpec), "how an update that goes back replaces them"
    )
    backup: BackupSpec | None = member(forms.record(BackupSpec), "how its volumes are backed up")
    revision: str = member(forms.text(), "set by the site, whenever a version changes what it runs")

    @classmethod
    def properties(cls) -> fragments.Schema:
        volume = VolumeSpec.schema()
        either = [fragments.items({"anyOf": [fragments.TEXT, volume]}, ""), fragments.named(volume, "")]
        about = "name:mountpoint items, or maps that refine the root's volumes"
        return super().properties() | {"volumes": {"description": about, "anyOf": either}}

    def checked(self, written: Fields) -> Self:
        if self.type == AllocationType.SERVICE and self.retry:
            written.error(
                "retry", "a service is not retried", "retry is for tasks; write `restart: {max: ..}`"
            )
        if self.type == AllocationType.SERVICE and self.ready_when == COMPLETED:
            written.error(
                "ready_when", "a service does not complete", "write `type: task`, or a `healthcheck`"
            )
        _check_results(written, self.results, self.executor)
        if self.autoscale:
            _check_autoscale(written, self, self.autoscale)
        # Docker's restart policy asks for a recovery; the engine itself restarts nothing.
        restarts = self.workload.restart_policy not in ("", "no") and not written.find("failure_recovery")
        # The network of another allocation exists only once that runs.
        implied = dict.fromkeys([*self.wait_for, *filter(None, [self.network_of])])
        return replace(
            self,
            # A version has all copies that may ever run. `with_copies` leaves those that are wanted now.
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
    def service(self) -> str:
        """The name that it has in common with its other copies."""
        return self.copy_of or self.name

    @property
    def balanced(self) -> bool:
        """Whether a load balancer holds its names and public ports, so that they can change hands without a gap."""
        asked = bool(self.copy_of) or (self.update is not None and self.update.order == START_FIRST)
        own_address = self.in_ensemble_network and self.workload.network_mode != HOST
        return asked and own_address and self.executor == "docker" and self.type == AllocationType.SERVICE

    @property
    def max_runtime_s(self) -> float:
        """The longest time that the allocation may run, 0 for any."""
        return self.max_runtime_ns / 1e9

    @property
    def drain_s(self) -> float:
        """The time that the service has chosen for its open answers, 0 if it has chosen none."""
        return (self.workload.drain_period or 0) / 1e9

    @property
    def network_of(self) -> str:
        """The allocation whose network it shares, empty for its own."""
        mode = self.workload.network_mode
        return mode.removeprefix(SHARED_NETWORK) if mode.startswith(SHARED_NETWORK) else ""

    @property
    def in_ensemble_network(self) -> bool:
        """Whether a container has an address of its own in the ensemble's network."""
        return not self.network_of and self.workload.network_mode != NO_NETWORK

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
            or any(one.subpath or one.nocopy for one in self.volumes)
            or any(one.read_only and one.mount_destination in filled for one in self.volumes)
            or any(folders_needed(self.volumes))
        )


@dataclass(frozen=True, slots=True)
class Roots:
    """The members of the root to which allocations may refer."""

    resources: dict[str, Tree] = field(default_factory=dict)
    volumes: dict[str, Tree] = field(default_factory=dict)
    scripts: frozenset[str] = frozenset()
    keys: Mapping[str, str] = field(default_factory=dict)


def read_allocation(
    context: Context, name: str, node: Tree, mark: Mark, roots: Roots
) -> AllocationSpec | None:
    """Return the allocation `name`, or None if it is no map."""
    path = join("allocations", name)
    if not LABEL.fullmatch(name):
        hint = _LABEL_HINT
        if is_host_name(name):
            hint = "no dots: ids are written node.allocation; use `dns_name` for a name with dots"
        context.report.error(path, mark, f"{name[:80]!r} is no name for an allocation", hint)
    top = fields(context, AllocationSpec.shape(), node, path, mark)
    if top is None:
        return None
    named = _executor(top)
    executor = runner_of(named)
    dns_name = _DNS_NAME.read(top, "dns_name") or name
    context.within = Within(name, dns_name, executor)
    resources = ResourceSpec()
    if asked := top.find("resources", required="write `resources: {cpu: .., ram: .., disk: ..}`"):
        resources = read_resources(
            context, asked, join(path, "resources"), top.node.mark_of("resources"), roots.resources
        )
    return AllocationSpec.read(
        top,
        name=name,
        executor=executor,
        dns_name=dns_name,
        resources=resources,
        workload=read_execution(top, named),
        volumes=read_volumes(top, roots.volumes, executor),
        provision=_provision(top, roots),
        keys=_keys(top, roots, executor),
    )


def _executor(top: Fields) -> str:
    node = top.items.get("executor")
    # `null` names an executor here, though YAML reads it as nothing.
    if isinstance(node, Scalar) and node.text == "null":
        return "null"
    return top.choice("executor", EXECUTORS, "", required=f"one of: {', '.join(EXECUTORS)}")


def _provision(top: Fields, roots: Roots) -> tuple[str, ...]:
    names = []
    for path, item in top.rows("provision"):
        if isinstance(item, Scalar) and item.text in roots.scripts:
            names.append(item.text)
        else:
            shown = item.text if isinstance(item, Scalar) else ""
            top.report.error(
                path,
                item.mark,
                f"no script {shown[:60]!r} in the root's `scripts`",
                top.report.suggest(shown, roots.scripts) or "define it there: `scripts: {NAME: |...}`",
            )
    return tuple(names)


def _check_autoscale(written: Fields, spec: AllocationSpec, autoscale: AutoscaleSpec) -> None:
    if spec.type != AllocationType.SERVICE or spec.group:
        written.error("autoscale", "tasks and groups have a fixed number of copies", "write `replicas`")
    elif written.find("replicas") is not None:
        written.error(
            "replicas", "`autoscale` decides the number of its copies", "change `min` and `max` there"
        )
    own = [volume for volume in spec.volumes if not (volume.read_only or volume.shared or volume.unnamed)]
    if own and autoscale.max > 1:
        written.error(
            "autoscale",
            f"its copies would write to the volume {(own[0].src or own[0].name)[:63]} together",
            "mount it read-only, or write `shared: true` for it if they get along with that",
        )


def _check_results(top: Fields, found: tuple[str, ...], executor: str) -> None:
    if found and executor not in ("docker", "process"):
        top.error("results", f"the executor {executor} keeps no results", "leave it out")
    for index, path in enumerate(found):
        if ".." in path.split("/") or not path.strip("/") or "\0" in path or len(path) > PATH_MAX:
            top.report.error(
                join(join(top.path, "results"), index),
                top.node.mark_of("results"),
                f"{path[:60]!r} is no path of a file or folder inside",
                f"such as out or /data/out, at most {PATH_MAX} characters",
            )


def _keys(top: Fields, roots: Roots, executor: str) -> tuple[KeySpec, ...]:
    found = []
    if top.find("keys") is not None and executor != "docker":
        mark = top.node.mark_of("keys")
        top.report.warn(
            join(top.path, "keys"), mark, "has no effect: only containers get keys", "leave it out"
        )
    for path, item in top.rows("keys"):
        if isinstance(item, Scalar) and isinstance(item.value, str):
            if item.text not in roots.keys:
                hint = top.report.suggest(item.text, roots.keys) or "write `- {type: ssh, file: ..}`"
                top.report.error(path, item.mark, f"no key {item.text[:60]!r} in the root's `keys`", hint)
                continue
            top.report.warn(
                path, item.mark, "a key's name is an older form", "write `- {type: ssh, file: ..}`"
            )
            found.append(KeySpec("ssh", roots.keys[item.text]))
            continue
        written = fields(top.context, KeySpec.shape(), item, path)
        key = written and KeySpec.read(written)
        if key and len(key.file.split()) == 1:
            said = "is no key, and no node can read your files: it has no effect"
            top.report.warn(join(path, "file"), item.mark, said, "write `file: ${file:NAME}`")
        elif key:
            found.append(key)
    return tuple(found)
