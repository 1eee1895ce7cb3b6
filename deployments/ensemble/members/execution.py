"""Read the `execution` of an allocation: its type and the parameters for the executor of that type."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from deployments.ensemble import fragments
from deployments.ensemble.members.build import MEMBERS as BUILDS
from deployments.ensemble.members.build import read_build
from deployments.ensemble.members.container import BUILD, read_options
from deployments.ensemble.members.container import MEMBERS as OPTIONS
from deployments.ensemble.members.fields import Fields, Shape, fields, text_of
from deployments.ensemble.members.machine import FIRECRACKER, read_firecracker, read_machine
from deployments.ensemble.members.machine import MEMBERS as MACHINE
from deployments.ensemble.members.machine import SHAPE as MACHINE_SHAPE
from deployments.ensemble.members.networks import MEMBERS as NETWORKS
from deployments.ensemble.members.networks import read_networks
from deployments.ensemble.members.starting import MEMBERS as STARTING
from deployments.ensemble.members.starting import read_starting
from deployments.ensemble.model import EXECUTORS, SHARED_NETWORK, Execution
from deployments.ensemble.names import ENVIRONMENT, MAX_IMAGE, SECRET, VARIABLE, is_image
from deployments.ensemble.problems import join
from deployments.ensemble.text.placeholders import SECRET as PLACEHOLDER_OF_SECRET
from deployments.ensemble.text.tree import SECRETS, Mapping, Scalar, Sequence, Tree, plain

DEPLOYMENT_NETWORK = "deployment_network"
_ID = re.compile("[0-9a-f]{64}")
_CMD = 'write `cmd: ["sh", "-c", "..."]`'
_PASSED = "passed to the executor unchecked"
_MEANT = {
    "args": "did you mean `cmd`?",
    "cgroup_parent": "it has no effect: the node keeps its workloads in control groups of its own",
    "command": "did you mean `cmd`?",
    "env": "did you mean `environment`?",
    "storage_opt": "it has no effect: write `resources.disk.size`",
    "working_dir": "did you mean `working_directory`?",
}

_RESTART_POLICIES = ("no", "on-failure", "always", "unless-stopped")
_RUNTIMES = ("runc", "kata")
PULL_POLICIES = ("missing", "always", "never")

LOGIN: fragments.Schema = {
    "username": fragments.TEXT,
    "password": fragments.TEXT,
    "secret": fragments.text("the secret with the password, or without a username with USER:PASSWORD"),
    "registry": fragments.text("with `build`: the registry whose images need it; default: that of `image`"),
}
_PAIR: fragments.Schema = {"type": "string", "pattern": f"^{ENVIRONMENT.pattern}="}
_TYPE: fragments.Schema = {"type": fragments.one_of(EXECUTORS, "equal to the executor")}
_IMAGE: fragments.Schema = {
    "image": fragments.text(
        "docker, containerd: registry/name:tag, also with a digest; with `build` only a name for people; "
        "vm: its disk, as an uploaded file or a path"
    )
}
_COMMAND: fragments.Schema = {
    "entrypoint": fragments.items(fragments.ANY_TEXT, "the program, word by word"),
    "cmd": fragments.items(fragments.ANY_TEXT, "the command or the program's arguments, word by word"),
    "environment": fragments.items(_PAIR, "KEY=VALUE entries"),
    "working_directory": fragments.TEXT,
}
_CONTAINER: fragments.Schema = {
    "user": {"type": ["string", "integer"]},
    "privileged": {"type": "boolean", "description": "refused unless the node's owner allows it"},
}
_DOCKER: fragments.Schema = {
    "restart_policy": fragments.one_of(_RESTART_POLICIES, "docker's own"),
    "pull_policy": fragments.one_of(PULL_POLICIES, "docker: when the registry is asked", "missing"),
    "registry_login": fragments.members(LOGIN, "docker: for an image that is not public"),
    DEPLOYMENT_NETWORK: fragments.text(
        "docker: the id of another deployment of its owner, whose network on the same node it joins",
        _ID.pattern,
    ),
    "secret_environment": fragments.items(
        _PAIR, "docker: entries of `environment` with ${secret:NAME}, as the site stores them"
    ),
    **NETWORKS,
}
_ALLOWED: fragments.Schema = {
    "cap_add": fragments.items(
        fragments.TEXT, "docker: kernel capabilities that the node's owner must allow"
    ),
} | {
    key: fragments.one_of(("host",), f"docker: the node's own {what}, which its owner must allow")
    for key, what in (("pid", "processes"), ("ipc", "shared memory"))
}
_ALLOWED["network_mode"] = fragments.text(
    "docker: service:NAME, the network of another allocation; none; or host, which the node's owner must allow",
    rf"host|none|{SHARED_NETWORK}.+",
)
_CONTAINERD: fragments.Schema = {"runtime": fragments.one_of(_RUNTIMES, "containerd", "runc")}
_FIRECRACKER: fragments.Schema = {
    "kernel_image": fragments.text("vm, firecracker"),
    "root_file_system": fragments.text("firecracker: its word for `image`"),
    "kernel_args": fragments.ANY_TEXT,
    "initrd": fragments.ANY_TEXT,
    "mmds_message": fragments.text("vm, firecracker: data that the guest finds in its cloud-init metadata"),
}
MEMBERS = (
    _TYPE
    | _IMAGE
    | _COMMAND
    | _CONTAINER
    | _DOCKER
    | _ALLOWED
    | BUILDS
    | OPTIONS
    | STARTING
    | _CONTAINERD
    | _FIRECRACKER
    | MACHINE
)
SCHEMA = fragments.members(MEMBERS, "how it is started", "type")

SHAPES = {
    "docker": Shape(
        "docker execution",
        (_TYPE | _IMAGE | _COMMAND | _CONTAINER | _DOCKER | _ALLOWED | BUILDS | OPTIONS | STARTING).keys(),
        hints=_MEANT,
        unknown=_PASSED,
    ),
    "containerd": Shape(
        "containerd execution",
        (_TYPE | _IMAGE | _COMMAND | _CONTAINER | _CONTAINERD).keys(),
        hints=_MEANT,
        unknown=_PASSED,
    ),
    "vm": MACHINE_SHAPE,
    "process": Shape("process execution", (_TYPE | _COMMAND).keys(), hints=_MEANT, unknown=_PASSED),
    "firecracker": FIRECRACKER,
}
_LOGIN = Shape("registry login", LOGIN.keys())


def read_execution(parent: Fields, executor: str) -> Execution:
    """Return the execution of the allocation whose members are `parent`."""
    node = parent.find("execution", required="write `execution: {type: docker, image: NAME}`")
    if node is None:
        return Execution()
    path = join(parent.path, "execution")
    if not isinstance(node, Mapping):
        fields(parent.context, SHAPES["docker"], node, path)
        return Execution()
    kind_of = _type(node)
    if kind_of not in EXECUTORS:
        at = node.items.get("type")
        parent.report.error(
            join(path, "type"),
            at.mark if at is not None else node.mark,
            f"unsupported execution type {kind_of[:60]!r}" if kind_of else "execution needs `type`",
            f"one of: {', '.join(EXECUTORS)}",
        )
        return Execution()
    if executor and executor in EXECUTORS and executor != kind_of:
        parent.report.error(
            join(path, "type"),
            node.mark_of("type"),
            f"the execution type is {kind_of}, the executor is {executor}",
            "make them equal",
        )
    members = _members(node)
    if kind_of == "null":
        return Execution("null", {key: plain(value) for key, value in members.items() if key != "type"})
    flat = Mapping(members, node.mark, node.marks)
    execution = Fields(parent.context, SHAPES[kind_of], flat, path, node.mark_of("type"))
    params = _READERS[kind_of](execution)
    shape = SHAPES[kind_of]
    # The executor gets unknown members too, as in the original.
    for key in members.keys() - shape.known - shape.older.keys() - shape.quiet.keys():
        params[key] = plain(members[key])
    return Execution(runner_of(kind_of), params)


def runner_of(executor: str) -> str:
    """Return the executor that runs an execution of this type."""
    return "vm" if executor == "firecracker" else executor


def _type(node: Mapping) -> str:
    given = node.items.get("type")
    if isinstance(given, Scalar) and (given.value is not None or given.text == "null"):
        return given.text
    return ""


def _members(node: Mapping) -> dict[str, Tree]:
    """Return the members on one level: those in `params` of the V1 form move up."""
    params = node.items.get("params")
    if not isinstance(params, Mapping):
        return {key: value for key, value in node.items.items() if key != "params"}
    outer = {key: value for key, value in node.items.items() if key != "params"}
    return params.items | outer


def _docker(execution: Fields) -> dict[str, Any]:
    params = _container(execution) | read_build(execution) | read_networks(execution)
    if privileged := execution.boolean("privileged"):
        params["privileged"] = privileged
    if policy := execution.choice("restart_policy", _RESTART_POLICIES, ""):
        params["restart_policy"] = policy
    if pull := execution.choice("pull_policy", PULL_POLICIES, ""):
        params["pull_policy"] = pull
    if (login := execution.child("registry_login", _LOGIN)) is not None:
        registry = login.text("registry")
        params["registry_login"] = _login(login) | ({"registry": registry} if registry else {})
    if secret := _secret_environment(execution):
        params["secret_environment"] = secret
    if other := execution.text(DEPLOYMENT_NETWORK):
        if not _ID.fullmatch(other):
            execution.error(
                DEPLOYMENT_NETWORK, f"{other[:70]!r} is no id of a deployment", "all its 64 characters"
            )
        params[DEPLOYMENT_NETWORK] = other
    if added := execution.texts("cap_add"):
        params["cap_add"] = list(added)
    for key in ("network_mode", "pid", "ipc"):
        # Other values than `host` ask for nothing, and stay for the executor.
        if text := execution.text(key):
            params[key] = text
    return params | read_options(execution) | read_starting(execution)


def _login(login: Fields) -> dict[str, Any]:
    if login.find("secret") is not None and login.find("username") is None:
        return {"secret": _secret_name(login, "secret", login.text("secret"))}
    username = login.text("username", required="the name at the registry")
    node = login.items.get("password")
    if isinstance(node, Scalar) and node.tag == SECRETS:
        found = PLACEHOLDER_OF_SECRET.fullmatch(node.text)
        if found is None:
            login.error("password", "a password is one secret and nothing else", "such as ${secret:REGISTRY}")
        return {"username": username, "secret": _secret_name(login, "password", found[1]) if found else ""}
    if login.find("secret") is not None:
        return {"username": username, "secret": _secret_name(login, "secret", login.text("secret"))}
    return {"username": username, "password": login.text("password", required="such as ${secret:REGISTRY}")}


def _secret_name(parent: Fields, key: str, name: str) -> str:
    if not SECRET.fullmatch(name):
        parent.error(key, f"{name[:80]!r} is no name of a secret", "such as REGISTRY or lab/vision/REGISTRY")
    return name


def _secret_environment(execution: Fields) -> list[str]:
    """Return the `KEY=VALUE` entries that name secrets, from `environment` or already apart."""
    given = execution.items.get("environment")
    rows = execution.rows("environment") if isinstance(given, Sequence) else ()
    found = [(path, item) for path, item in rows if isinstance(item, Scalar) and item.tag == SECRETS]
    entries = []
    for path, item in [*found, *execution.rows("secret_environment")]:
        text = text_of(execution.context, item, path)
        name, equals, value = text.partition("=")
        if not (equals and ENVIRONMENT.fullmatch(name)):
            execution.report.error(
                path, item.mark, f"{text[:80]!r} is not KEY=VALUE", "the key has no spaces"
            )
        for secret in PLACEHOLDER_OF_SECRET.findall(value):
            if not SECRET.fullmatch(secret):
                said = f"{secret[:80]!r} is no name of a secret"
                execution.report.error(path, item.mark, said, "such as ${secret:API_KEY}")
        entries.append(text)
    return entries


def _containerd(execution: Fields) -> dict[str, Any]:
    params = _container(execution)
    if privileged := execution.boolean("privileged"):
        params["privileged"] = privileged
    params["runtime"] = execution.choice("runtime", _RUNTIMES, "runc")
    return params


def _container(execution: Fields) -> dict[str, Any]:
    builds = BUILD in execution.shape.known and execution.find(BUILD) is not None
    hint = "" if builds else "the image to run, such as `image: alpine:3.20`"
    image = execution.text("image", required=hint) or (_allocation(execution.path) if builds else "")
    if image and not is_image(image):
        execution.error(
            "image",
            f"{image[:80]!r} is no image name",
            f"registry/name:tag, the name in small letters, at most {MAX_IMAGE} characters",
        )
    params: dict[str, Any] = {"image": image} | _command(execution)
    if user := execution.text("user"):
        params["user"] = user
    return params


def _allocation(path: str) -> str:
    """Return the name of the allocation with the execution at `path`, as the name of an image."""
    return path.removesuffix(".execution").rpartition(".")[2].lower()


def _command(execution: Fields, names: re.Pattern[str] = ENVIRONMENT) -> dict[str, Any]:
    params: dict[str, Any] = {}
    for key in ("entrypoint", "cmd"):
        if words := _words(execution, key):
            params[key] = words
    if environment := read_environment(execution, names):
        params["environment"] = environment
    if folder := execution.text("working_directory"):
        params["working_directory"] = folder
    return params


def _words(execution: Fields, key: str) -> list[str]:
    """Return a command as a list of words, which may be empty."""
    if isinstance(execution.find(key), Scalar):
        hint = _CMD if key == "cmd" else 'write `entrypoint: ["/bin/tool"]`'
        execution.error(key, "must be a list of words, not text", hint)
        return []
    return [text_of(execution.context, item, path, may_be_empty=True) for path, item in execution.rows(key)]


def read_environment(execution: Fields, names: re.Pattern[str] = ENVIRONMENT) -> list[str]:
    """Return the `KEY=VALUE` entries, whose keys match `names`."""
    found = []
    for path, item in execution.rows("environment", hint="write `- KEY=VALUE` for each variable"):
        if isinstance(item, Scalar) and item.tag == SECRETS:
            if "secret_environment" not in execution.shape.known:
                only = "only containers of the executor docker can have secrets"
                execution.report.error(path, item.mark, only, "write `executor: docker`")
            continue
        text = text_of(execution.context, item, path)
        name, equals, _ = text.partition("=")
        if text and not (equals and names.fullmatch(name)):
            execution.report.error(
                path,
                item.mark,
                f"{text[:80]!r} is not KEY=VALUE",
                "the key has no spaces"
                if names is ENVIRONMENT
                else "the key of a process has only letters, digits and _",
            )
        found.append(text)
    return found


def _process(execution: Fields) -> dict[str, Any]:
    params = _command(execution, VARIABLE)
    given = execution.find("cmd")
    if not params.get("cmd") and (given is None or isinstance(given, Sequence)):
        execution.error("cmd", "process execution needs `cmd`", _CMD)
    return params


_READERS: dict[str, Callable[[Fields], dict[str, Any]]] = {
    "docker": _docker,
    "containerd": _containerd,
    "process": _process,
    "vm": read_machine,
    "firecracker": read_firecracker,
}
