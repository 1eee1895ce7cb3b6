"""Read one service of a compose file."""

from collections.abc import Mapping as Variables
from dataclasses import dataclass, field
from typing import Any

from deployments.compose import compose_fields
from deployments.compose.allowance_notes import record_needed_allowance
from deployments.compose.build import read_build
from deployments.compose.container import read_container
from deployments.compose.environment import read_environment, read_label_files
from deployments.compose.grouping import ServiceExtension, read_service_extension
from deployments.compose.lifecycle import ComposeRestartPolicy, read_health, read_restarts, read_updates
from deployments.compose.notes import EXTENSION_KEY, ComposeSection
from deployments.compose.ports import ComposePort, read_ports
from deployments.compose.process import read_hooks, read_process
from deployments.compose.project.reader import BytesFileReader
from deployments.compose.sizing import Sizing, read_sizing
from deployments.compose.start_order import ServiceDependency, read_depends_on
from deployments.compose.storage.files import LocalFiles
from deployments.compose.storage.mounts import VolumeSources, add_api_socket_mount, read_mounts
from deployments.ensemble import limits
from deployments.ensemble.names import MAX_IMAGE, is_image
from deployments.ensemble.problems import SourcePosition
from deployments.ensemble.workload.model import KEEP
from deployments.ensemble.workload.options import NO_NETWORK

# With these values of `network_mode`, Docker puts a container on its default bridge.
BRIDGE_MODES = ("bridge", "default")
# Other policies (daily, weekly, every_12h) ask the registry from time to time. They become `always`, which asks at
# each start and so never too rarely.
PULL_POLICIES = {"missing": "missing", "if_not_present": "missing", "build": "missing", "never": "never"}
UNSUPPORTED_REASONS = {
    "logging": "logging drivers: the machine keeps the logs",
    "network_mode": "a network outside the file: the deployment's default network takes its place",
    "placement": f"the placement of Swarm: `{EXTENSION_KEY}: {{spread: true}}` puts replicas on different machines",
}


@dataclass(slots=True)
class ComposeService:
    """A service as it was read. Its names are still those of the compose file."""

    name: str
    path: str
    mark: SourcePosition
    execution: dict[str, Any]
    sizing: Sizing
    restarts: ComposeRestartPolicy
    ports: list[ComposePort]
    volumes: list[dict[str, Any]]
    health: dict[str, Any] | None
    depends_on: dict[str, ServiceDependency]
    place: ServiceExtension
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
    service: ComposeSection,
    sources: VolumeSources,
    local_files: LocalFiles,
    contents: BytesFileReader,
    environ: Variables[str, str],
) -> ComposeService:
    """Return the service, and note the members that ensembles do not have."""
    deploy = service.read_section("deploy")
    replicas = _read_replicas(service, deploy)
    service.notes.charge_limit(limits.PROJECT_REPLICAS, replicas, service.path, service.node.mark)
    volumes, mount_fields = read_mounts(service, sources, local_files)
    execution = _read_execution(name, service, sources.project, local_files, contents, environ)
    restarts = read_restarts(service, deploy)
    execution |= read_hooks(service, environ, replicas=replicas, restarts=restarts.policy != "no")
    parsed = ComposeService(
        name=name,
        path=service.path,
        mark=service.node.mark,
        execution=execution | mount_fields | {KEEP: True},
        sizing=read_sizing(service, deploy),
        restarts=restarts,
        ports=read_ports(service, replicas),
        volumes=add_api_socket_mount(service, volumes),
        health=read_health(service),
        depends_on=read_depends_on(service),
        place=read_service_extension(service),
        replicas=replicas,
        updates=read_updates(deploy),
        aliases=_read_aliases(service),
        links=_read_links(service),
    )
    if parsed.place.gpus is not None:
        parsed.sizing.gpus = parsed.place.gpus
    if parsed.sizing.pids:
        parsed.execution["pids_limit"] = parsed.sizing.pids
    _report_shared_namespaces(service)
    if deploy is not None:
        deploy.report_unread_fields(reasons=UNSUPPORTED_REASONS, known_fields=compose_fields.DEPLOY)
    if service.read_text("isolation") not in ("", "default"):
        service.record_difference("isolation", "it is for Windows")
    service.report_unread_fields(reasons=UNSUPPORTED_REASONS, known_fields=compose_fields.SERVICE)
    return parsed


def _read_execution(
    name: str,
    service: ComposeSection,
    project: str,
    local_files: LocalFiles,
    contents: BytesFileReader,
    environ: Variables[str, str],
) -> dict[str, Any]:
    image = _read_image(name, service, project)
    execution: dict[str, Any] = {"type": "docker", "image": image}
    execution |= read_build(service, image, local_files, environ)
    execution |= read_process(service)
    if environment := read_environment(service, contents, environ):
        execution["environment"] = environment
    for key, ours in (("working_dir", "working_directory"), ("user", "user")):
        if (text := service.read_text(key)).strip():
            execution[ours] = text
    if policy := service.read_text("pull_policy"):
        execution["pull_policy"] = PULL_POLICIES.get(policy, "always")
        if policy not in (*PULL_POLICIES, "always"):
            service.record_difference("pull_policy", f"{policy[:40]}: the registry is asked at each start")
    elif "build" not in execution and not service.read_text("image"):
        # The name is made up here. A registry may have somebody else's image of that name.
        execution["pull_policy"] = "never"
    execution |= read_container(service, read_label_files(service, contents, environ))
    if service.read_flag("privileged"):
        execution["privileged"] = True
        record_needed_allowance(service, "privileged", "privileged")
    if added := service.read_texts("cap_add"):
        execution["cap_add"] = added
        record_needed_allowance(service, "cap_add", "kernel_capabilities")
    for key in ("network_mode", "ipc", "pid", "userns_mode", "uts", "cgroup"):
        if service.read_text(key) == "host":
            execution[key] = "host"
            record_needed_allowance(service, key, "host_namespaces")
    mode = service.read_text("network_mode")
    if mode == NO_NETWORK or mode.startswith(("service:", "container:")):
        execution["network_mode"] = mode
    return execution


def _read_image(name: str, service: ComposeSection, project: str) -> str:
    image = service.read_text("image")
    if not image and service.node.items.get("build") is not None:
        # Compose gives this name to the image that it builds.
        image = f"{project}-{name}".lower() if project else name.lower()
    if not image and service.take("provider") is not None:
        message = "a provider, which is a program beside compose, makes this service"
        service.notes.record_error(
            service.format_path("provider"), service.locate_key("provider"), message, "write `image: NAME`"
        )
    elif not image:
        service.notes.record_error(
            service.path, service.node.mark, "the service has no image", "write `image: NAME`"
        )
    elif not is_image(image):
        service.notes.record_error(
            service.format_path("image"),
            service.locate_key("image"),
            f"{image[:80]!r} is no image name",
            f"registry/name:tag, at most {MAX_IMAGE} characters",
        )
    return image


def _read_links(service: ComposeSection) -> list[tuple[str, str]]:
    pairs = (text.partition(":") for text in service.read_texts("links"))
    return [(other, name or other) for other, _, name in pairs]


def _report_shared_namespaces(service: ComposeSection) -> None:
    """Note the namespaces that the service cannot share with others, and the restarts."""
    for key in ("network_mode", "pid", "ipc"):
        text = service.read_text(key)
        if text in ("", "bridge", "default", "private", "shareable", "host"):
            continue
        if key == "network_mode" and (text == NO_NETWORK or text.startswith(("service:", "container:"))):
            continue  # `assemble` knows the names of the others
        shared = f"sharing {key}, and restarting together with the other container"
        service.record_difference(
            key, UNSUPPORTED_REASONS["network_mode"] if key == "network_mode" else shared
        )
    if service.read_list("links"):
        service.record_difference(
            "links", "the names work, but it does not restart together with the linked services"
        )
    for key in ("uts", "userns_mode", "cgroup"):
        if (text := service.read_text(key)) not in ("", "host"):
            service.record_difference(key, f"{text[:40]}: the default of the machine's engine counts")


def _read_replicas(service: ComposeSection, deploy: ComposeSection | None) -> int:
    count = 1
    for part, key in ((service, "scale"), (deploy, "replicas")):
        text = part.read_text(key) if part else ""
        if part is None or not text:
            continue
        if text.isascii() and text.isdigit() and len(text) < 7 and int(text) <= limits.SERVICE_REPLICAS.most:
            count = int(text)
        else:
            message = f"{text[:20]!r} is no number, or {limits.SERVICE_REPLICAS.exceeded_message}"
            part.notes.record_error(
                part.format_path(key), part.locate_key(key), message, f"0 to {limits.SERVICE_REPLICAS.most}"
            )
    if deploy is not None and deploy.read_text("mode") == "global":
        deploy.record_difference("mode", "one replica on every machine: there is only one replica here")
    return count


def _read_aliases(service: ComposeSection) -> list[str]:
    return [text for key in ("hostname", "container_name") if (text := service.read_text(key))]
