"""Read an allocation: what runs, with which resources, and what happens when it fails."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from deployments.spec.ensemble import fragments, limits
from deployments.spec.ensemble.members.backup import SCHEMA as BACKUP
from deployments.spec.ensemble.members.backup import read_backup
from deployments.spec.ensemble.members.fields import Context, Fields, Shape, fields
from deployments.spec.ensemble.members.healthcheck import SCHEMA as HEALTHCHECK
from deployments.spec.ensemble.members.healthcheck import read_healthcheck
from deployments.spec.ensemble.members.lifetime import SCHEMA as RESTART
from deployments.spec.ensemble.members.lifetime import (
    read_max_runtime,
    read_ready_when,
    read_restart,
    read_retry,
    read_wait_for,
)
from deployments.spec.ensemble.members.resources import SCHEMA as RESOURCES
from deployments.spec.ensemble.members.resources import read_resources
from deployments.spec.ensemble.members.updates import ROLLBACK, UPDATE, read_update
from deployments.spec.ensemble.members.volumes import SCHEMA as VOLUME
from deployments.spec.ensemble.members.volumes import read_volumes
from deployments.spec.ensemble.model import (
    ALLOCATION_RECOVERIES,
    ALLOCATION_TYPES,
    CONDITIONS,
    EXECUTORS,
    READY_WHEN,
    STARTED,
    AllocationSpec,
    KeySpec,
    ResourceSpec,
)
from deployments.spec.ensemble.names import HOST_NAME, LABEL, SECRET, is_host_name
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.tree import Scalar, Tree
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.ensemble.workload.reading import SCHEMA as EXECUTION
from deployments.spec.ensemble.workload.reading import read_execution, runner_of
from deployments.spec.formats.entries import PATH_MAX

_KEYS = ("ssh", "gpg")
KEY: fragments.Schema = {
    "type": fragments.one_of(_KEYS, "kind of key"),
    "file": fragments.text("the key itself"),
    "secret": fragments.text("the secret with the key"),
    "dest": fragments.text("where its file lies; an SSH key without it may log in"),
}
MEMBERS: fragments.Schema = {
    "type": fragments.one_of(ALLOCATION_TYPES, "service runs on, task runs once"),
    "executor": fragments.one_of(EXECUTORS, "what runs it"),
    "resources": {
        "anyOf": [RESOURCES, fragments.text("the name of a template in the root's resources")],
        "description": "what it needs: cpu, ram and disk, maybe gpus",
    },
    "execution": EXECUTION,
    "dns_name": fragments.text("its name for the others; default: the allocation's name", HOST_NAME.pattern),
    "volume": fragments.items(VOLUME, "volumes"),
    "volumes": {
        "description": "name:mountpoint items, or maps that refine the root's volumes",
        "anyOf": [
            {"type": "array", "items": {"anyOf": [fragments.TEXT, VOLUME]}},
            {"type": "object", "additionalProperties": VOLUME},
        ],
    },
    "healthcheck": HEALTHCHECK,
    "failure_recovery": fragments.one_of(ALLOCATION_RECOVERIES, "what a failure does", "stay_down"),
    "depends_on": fragments.items(fragments.TEXT, "allocations on the same node that start before"),
    "wait_for": fragments.named(
        fragments.one_of(CONDITIONS, "what it waits for in that allocation"),
        "allocations on any node that start before it, each with a condition",
    ),
    "ready_when": fragments.one_of(
        READY_WHEN, "task: what depends on it waits for its start or its end", STARTED
    ),
    "provision": fragments.items(fragments.TEXT, "scripts of the root, run in this order before the start"),
    "keys": fragments.items(fragments.members(KEY, "a key", "type"), "keys put inside"),
    "restart": RESTART,
    "retry": fragments.COUNT | {"description": "task: how often it is run again after a failure"},
    "max_runtime": fragments.duration("the longest time that it may run"),
    "results": fragments.items(fragments.TEXT, "files and folders that the site keeps when it ends"),
    "replicas": fragments.COUNT
    | {"maximum": limits.SERVICE_COPIES.most, "default": 1, "description": "how many copies run"},
    "spread": {"type": "boolean", "default": False, "description": "its copies go to different machines"},
    "group": {
        "type": "boolean",
        "default": False,
        "description": "its copies learn their ranks, and start together or not at all",
    },
    "copy_of": fragments.text("the service of which it is one copy; replicas sets it", LABEL.pattern),
    "update": UPDATE,
    "rollback": ROLLBACK,
    "backup": BACKUP,
    "revision": fragments.text("set by the site, whenever a version changes what it runs"),
}
SCHEMA = fragments.members(MEMBERS, "one workload", "type", "executor", "resources", "execution")
ALLOCATION = Shape("an allocation", MEMBERS.keys(), {"dnsname": "dns_name", "health_check": "healthcheck"})
_KEY = Shape("a key", KEY.keys())


@dataclass(frozen=True, slots=True)
class Roots:
    """The members of the root to which allocations may refer."""

    resources: dict[str, Tree] = field(default_factory=dict)
    volumes: dict[str, Tree] = field(default_factory=dict)
    scripts: frozenset[str] = frozenset()
    keys: dict[str, str] = field(default_factory=dict)


def read_allocation(
    context: Context, name: str, node: Tree, mark: Mark, roots: Roots
) -> AllocationSpec | None:
    """Return the allocation `name`, or None if it is no map."""
    path = join("allocations", name)
    if not LABEL.fullmatch(name):
        hint = "letters, digits and inner hyphens, at most 63"
        if is_host_name(name):
            hint = "no dots: ids are written node.allocation; use `dns_name` for a name with dots"
        context.report.error(path, mark, f"{name[:80]!r} is no name for an allocation", hint)
    top = fields(context, ALLOCATION, node, path, mark)
    if top is None:
        return None
    executor = _executor(top)
    resources = top.find("resources", required="write `resources: {cpu: .., ram: .., disk: ..}`")
    dns_name = name
    if top.find("dns_name") is not None:
        dns_name = top.text("dns_name")
        if dns_name and not is_host_name(dns_name):
            top.error(
                "dns_name",
                f"{dns_name[:80]!r} is no host name",
                "labels of letters, digits and inner hyphens, joined by dots",
            )
    workload = read_execution(top, executor)
    executor = runner_of(executor)
    kind = top.choice("type", ALLOCATION_TYPES, "", required="service (runs on) or task (runs once)")
    spec = AllocationSpec(
        name=name,
        type=kind,
        executor=executor,
        resources=ResourceSpec()
        if resources is None
        else read_resources(
            context, resources, join(path, "resources"), top.node.mark_of("resources"), roots.resources
        ),
        workload=workload,
        dns_name=dns_name,
        volumes=read_volumes(top, roots.volumes, executor),
        healthcheck=read_healthcheck(top, name=name, dns_name=dns_name, executor=executor),
        failure_recovery=top.choice("failure_recovery", ALLOCATION_RECOVERIES, _recovery(workload)),
        depends_on=top.texts("depends_on", single="write `depends_on: [NAME]`"),
        wait_for=read_wait_for(top),
        provision=_provision(top, roots),
        keys=_keys(top, roots, executor),
        restart=read_restart(top),
        retry=read_retry(top, kind),
        max_runtime_ns=read_max_runtime(top),
        ready_when=read_ready_when(top, kind),
        results=_results(top, executor),
        replicas=top.integer("replicas", 0, limits.SERVICE_COPIES.most, default=1),
        spread=bool(top.boolean("spread")),
        group=bool(top.boolean("group")),
        copy_of=_copy_of(top),
        update=read_update(top, "update"),
        rollback=read_update(top, "rollback"),
        backup=read_backup(top, executor),
        revision=top.text("revision"),
    )
    # The network of another allocation exists only once that runs.
    implied = dict.fromkeys([*spec.wait_for, *filter(None, [spec.network_of])])
    for other in spec.depends_on:
        implied.pop(other, None)
    return replace(spec, depends_on=(*spec.depends_on, *implied)) if implied else spec


def _copy_of(top: Fields) -> str:
    name = top.text("copy_of")
    if name and not LABEL.fullmatch(name):
        hint = "letters, digits and inner hyphens, at most 63"
        top.error("copy_of", f"{name[:80]!r} is no name for a service", hint)
    return name


def _recovery(workload: Workload) -> str:
    """Return the failure recovery that docker's restart policy asks for; the engine itself restarts nothing."""
    return "stay_down" if workload.restart_policy in ("", "no") else "one_for_one"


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


def _results(top: Fields, executor: str) -> tuple[str, ...]:
    found = top.texts("results", single="write `results: [out]`")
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
    return found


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
        key = fields(top.context, _KEY, item, path)
        if key is None:
            continue
        kind = key.choice("type", _KEYS, "", required=f"one of: {', '.join(_KEYS)}")
        hint = "where it goes in the allocation" if kind == "gpg" else ""
        place = key.text("dest", required=hint)
        if secret := key.text("secret"):
            if not SECRET.fullmatch(secret):
                key.error("secret", f"{secret[:80]!r} is no name of a secret", "such as DEPLOY_KEY")
            found.append(KeySpec(kind, dest=place, secret=secret))
            continue
        text = key.text("file", required="the key itself; or write `secret: NAME`")
        if len(text.split()) == 1:
            said = "is no key, and no node can read your files: it has no effect"
            key.report.warn(join(path, "file"), item.mark, said, "write `file: ${file:NAME}`")
            continue
        found.append(KeySpec(kind, text, place))
    return tuple(found)
