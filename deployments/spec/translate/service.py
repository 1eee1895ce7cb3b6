"""Read one service of a compose file."""

from __future__ import annotations

from collections.abc import Mapping as Variables
from dataclasses import dataclass, field
from typing import Any

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.names import MAX_IMAGE, is_image
from deployments.spec.ensemble.problems import Mark
from deployments.spec.ensemble.workload.model import KEEP
from deployments.spec.ensemble.workload.options import NO_NETWORK
from deployments.spec.translate import members
from deployments.spec.translate.allowed import to_allow
from deployments.spec.translate.build import read_build
from deployments.spec.translate.container import read_container
from deployments.spec.translate.environment import read_environment, read_label_files
from deployments.spec.translate.grouping import PlacementWish, read_place
from deployments.spec.translate.health import read_health
from deployments.spec.translate.notes import OWN, Section
from deployments.spec.translate.ports import Port, read_ports
from deployments.spec.translate.project.read import Contents
from deployments.spec.translate.restarts import Restarts, read_restarts
from deployments.spec.translate.sizing import Sizing, read_sizing
from deployments.spec.translate.starting.hooks import read_hooks
from deployments.spec.translate.starting.order import Wait, read_depends_on
from deployments.spec.translate.starting.process import read_process
from deployments.spec.translate.storage.engine_socket import with_api_socket
from deployments.spec.translate.storage.files import Carried
from deployments.spec.translate.storage.mounts import Sources, read_mounts
from deployments.spec.translate.updates import read_updates

# With these values of `network_mode`, Docker puts a container on its default bridge.
BRIDGE_MODES = ("bridge", "default")
# Other policies (daily, weekly, every_12h) ask the registry from time to time. They become `always`, which asks at
# each start and so never too rarely.
PULL_POLICIES = {"missing": "missing", "if_not_present": "missing", "build": "missing", "never": "never"}
WHY = {
    "logging": "logging drivers: the node keeps the logs",
    "network_mode": "a network outside the file: the deployment's default network takes its place",
    "placement": f"the placement of Swarm: `{OWN}: {{spread: true}}` puts copies on different machines",
}


@dataclass(slots=True)
class Service:
    """A service as it was read. Its names are still those of the compose file."""

    name: str
    path: str
    mark: Mark
    execution: dict[str, Any]
    sizing: Sizing
    restarts: Restarts
    ports: list[Port]
    volumes: list[dict[str, Any]]
    health: dict[str, Any] | None
    depends_on: dict[str, Wait]
    place: PlacementWish
    replicas: int
    updates: dict[str, dict[str, str]]
    # Further names by which others find it.
    aliases: list[str] = field(default_factory=list)
    # The names by which this service calls others: (service, name).
    links: list[tuple[str, str]] = field(default_factory=list)
    task: bool = False
    awaited_to_end: bool = False
    awaited_healthy: bool = False

    @property
    def texts(self) -> list[str]:
        """All texts in which the service may name another one."""
        environment = [entry.partition("=")[2] for entry in self.execution.get("environment", ())]
        return [*environment, *self.execution.get("cmd", ()), *self.execution.get("entrypoint", ())]


def read_service(
    name: str,
    service: Section,
    sources: Sources,
    carried: Carried,
    contents: Contents,
    environ: Variables[str, str],
) -> Service:
    """Return the service, and note the members that ensembles do not have."""
    deploy = service.part("deploy")
    replicas = _replicas(service, deploy)
    service.notes.count(limits.PROJECT_COPIES, replicas, service.path, service.node.mark)
    volumes, inside = read_mounts(service, sources, carried)
    execution = _execution(name, service, sources.project, carried, contents, environ)
    restarts = read_restarts(service, deploy)
    execution |= read_hooks(service, environ, copies=replicas, restarts=restarts.policy != "no")
    found = Service(
        name=name,
        path=service.path,
        mark=service.node.mark,
        execution=execution | inside | {KEEP: True},
        sizing=read_sizing(service, deploy),
        restarts=restarts,
        ports=read_ports(service, replicas),
        volumes=with_api_socket(service, volumes),
        health=read_health(service),
        depends_on=read_depends_on(service),
        place=read_place(service),
        replicas=replicas,
        updates=read_updates(deploy),
        aliases=_aliases(service),
        links=_links(service),
    )
    if found.place.gpus is not None:
        found.sizing.gpus = found.place.gpus
    if found.sizing.pids:
        found.execution["pids_limit"] = found.sizing.pids
    _note_sharing(service)
    if deploy is not None:
        deploy.rest(why=WHY, known=members.DEPLOY)
    if service.text("isolation") not in ("", "default"):
        service.lost("isolation", "it is for Windows")
    service.rest(why=WHY, known=members.SERVICE)
    return found


def _execution(
    name: str,
    service: Section,
    project: str,
    carried: Carried,
    contents: Contents,
    environ: Variables[str, str],
) -> dict[str, Any]:
    image = _image(name, service, project)
    found: dict[str, Any] = {"type": "docker", "image": image}
    found |= read_build(service, image, carried, environ)
    found |= read_process(service)
    if environment := read_environment(service, contents, environ):
        found["environment"] = environment
    for key, ours in (("working_dir", "working_directory"), ("user", "user")):
        if (text := service.text(key)).strip():
            found[ours] = text
    if policy := service.text("pull_policy"):
        found["pull_policy"] = PULL_POLICIES.get(policy, "always")
        if policy not in (*PULL_POLICIES, "always"):
            service.lost("pull_policy", f"{policy[:40]}: the registry is asked at each start")
    elif "build" not in found and not service.text("image"):
        # The name is made up here. A registry may have somebody else's image of that name.
        found["pull_policy"] = "never"
    found |= read_container(service, read_label_files(service, contents, environ))
    if service.true("privileged"):
        found["privileged"] = True
        to_allow(service, "privileged", "privileged")
    if added := service.texts("cap_add"):
        found["cap_add"] = added
        to_allow(service, "cap_add", "kernel_capabilities")
    for key in ("network_mode", "ipc", "pid", "userns_mode", "uts", "cgroup"):
        if service.text(key) == "host":
            found[key] = "host"
            to_allow(service, key, "host_namespaces")
    mode = service.text("network_mode")
    if mode == NO_NETWORK or mode.startswith(("service:", "container:")):
        found["network_mode"] = mode
    return found


def _image(name: str, service: Section, project: str) -> str:
    image = service.text("image")
    if not image and service.node.items.get("build") is not None:
        # Compose gives this name to the image that it builds.
        image = f"{project}-{name}".lower() if project else name.lower()
    if not image and service.take("provider") is not None:
        said = "a provider, which is a program beside compose, makes this service"
        service.notes.refuse(service.at("provider"), service.mark("provider"), said, "write `image: NAME`")
    elif not image:
        service.notes.refuse(
            service.path, service.node.mark, "the service has no image", "write `image: NAME`"
        )
    elif not is_image(image):
        service.notes.refuse(
            service.at("image"),
            service.mark("image"),
            f"{image[:80]!r} is no image name",
            f"registry/name:tag, at most {MAX_IMAGE} characters",
        )
    return image


def _links(service: Section) -> list[tuple[str, str]]:
    pairs = (text.partition(":") for text in service.texts("links"))
    return [(other, name or other) for other, _, name in pairs]


def _note_sharing(service: Section) -> None:
    """Note the namespaces that the service cannot share with others, and the restarts."""
    for key in ("network_mode", "pid", "ipc"):
        text = service.text(key)
        if text in ("", "bridge", "default", "private", "shareable", "host"):
            continue
        if key == "network_mode" and (text == NO_NETWORK or text.startswith(("service:", "container:"))):
            continue  # `assemble` knows the names of the others
        shared = f"sharing {key}, and restarting together with the other container"
        service.lost(key, WHY["network_mode"] if key == "network_mode" else shared)
    if service.rows("links"):
        service.lost("links", "the names work, but it does not restart together with the linked services")
    for key in ("uts", "userns_mode", "cgroup"):
        if (text := service.text(key)) not in ("", "host"):
            service.lost(key, f"{text[:40]}: the default of the node's engine counts")


def _replicas(service: Section, deploy: Section | None) -> int:
    found = 1
    for part, key in ((service, "scale"), (deploy, "replicas")):
        text = part.text(key) if part else ""
        if part is None or not text:
            continue
        if text.isascii() and text.isdigit() and len(text) < 7 and int(text) <= limits.SERVICE_COPIES.most:
            found = int(text)
        else:
            said = f"{text[:20]!r} is no number, or {limits.SERVICE_COPIES.exceeded}"
            part.notes.refuse(part.at(key), part.mark(key), said, f"0 to {limits.SERVICE_COPIES.most}")
    if deploy is not None and deploy.text("mode") == "global":
        deploy.lost("mode", "one copy on every machine: there is only one copy here")
    return found


def _aliases(service: Section) -> list[str]:
    return [text for key in ("hostname", "container_name") if (text := service.text(key))]
