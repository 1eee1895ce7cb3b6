"""The typed form of an execution. Each member stands here once: reader, schema and document follow from it."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import DOCKER, Record, declare_engine_option, declare_field
from deployments.ensemble.workload import options
from deployments.ensemble.workload.build import FOLDER_OR_BUILD, BuildSecret, BuildSpec
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.hooks import (
    POST_START,
    PRE_START,
    PRE_STOP,
    SHELL,
    LifecycleHook,
    PreStartHook,
    make_hook_list_type,
)
from deployments.ensemble.workload.networks import ENTRIES, NetworkAttachment, NetworkEntry
from deployments.ensemble.workload.options import HOST, NO_NETWORK, SHARED_NETWORK, RegistryLogin, Ulimit
from deployments.ensemble.workload.python import PythonEnvironment
from deployments.ensemble.workload.virtual_machine import VmDiskSpec

# Members that queries, the translator and the command line name.
KEEP, UNNAMED, EXPOSE, GRACE = "keep_container", "unnamed_volumes", "expose", "stop_grace_period"
GRACE_MAX_S: Final = 600.0
# One feature for many options, because a bid request can name only a few.
CONTAINER_OPTIONS: Final = "container_options"
# The values of `ExecutorAbilities.execution_syntax` that have a field.
_CONTAINERS: Final = (DOCKER, "containerd")
_COMMANDS: Final = (*_CONTAINERS, "process")
_VM: Final = ("vm",)
_ID: Final = TextRule("[0-9a-f]{64}", "all its 64 characters", "is no id of a deployment")
_declare_container_field = partial(declare_field, feature=CONTAINER_OPTIONS)
_declare_container_option = partial(declare_engine_option, feature=CONTAINER_OPTIONS)


def _describe_namespace(kind: str) -> str:
    return f"docker: use the host's {kind} namespace, which the node's owner must allow"


@dataclass(frozen=True, kw_only=True)
class Workload(Record):
    """The program of an allocation, with its options. `type` names its executor.

    `other` has the members that this release does not know, or not in this form. As in the original, they are stored
    and passed on, and the rules of confinement look through them.
    """

    type: str = ""
    other: Mapping[str, object] = field(default_factory=dict)

    # The image
    image: str = declare_field(
        field_types.text(),
        "docker, containerd: registry/name:tag, optionally with a digest, or with `build` only a "
        "display name; vm: the disk image, as an uploaded file, a URL or a path",
        of=(*_CONTAINERS, *_VM),
    )
    build: BuildSpec | None = declare_field(
        FOLDER_OR_BUILD,
        "docker: the folder from which the node builds the image, or a map of build options",
        feature="builds",
    )
    platform: str = _declare_container_field(
        field_types.text(options.PLATFORM),
        "docker: the platform of the image, such as linux/arm64",
        as_in_compose=True,
    )
    pull_policy: str = declare_field(
        field_types.optional_choice("missing", "always", "never", default="missing"),
        "docker: when to pull the image",
        feature="pull_policy",
    )
    registry_login: RegistryLogin | None = declare_field(
        field_types.nested_record(RegistryLogin),
        "docker: the credentials for a private registry",
        feature="registry_login",
    )

    python: PythonEnvironment | None = declare_field(
        field_types.nested_record(PythonEnvironment),
        "docker: the Python packages that uv installs in a task's container before its command starts",
        feature="python",
    )

    # The program
    entrypoint: tuple[str, ...] = declare_field(
        field_types.command_list('["/bin/tool"]'), "the program and its arguments, as a list", of=_COMMANDS
    )
    # An empty `entrypoint` has always meant the image's, so leaving that out needs a member of its own.
    image_entrypoint: bool = declare_field(
        field_types.flag(default=True),
        "docker: use the image's entrypoint if `entrypoint` is not set; default: true",
        feature="image_entrypoint",
    )
    cmd: tuple[str, ...] = declare_field(
        field_types.command_list(SHELL),
        "the command, or the arguments of the entrypoint, as a list",
        of=_COMMANDS,
    )
    environment: tuple[str, ...] = declare_field(options.VARIABLES, "KEY=VALUE entries", of=_COMMANDS)
    secret_environment: tuple[str, ...] = declare_field(
        options.SECRET_VARIABLES,
        "docker: entries of `environment` with ${secret:NAME}, as the site stores them",
    )
    working_directory: str = declare_field(
        field_types.text(), "the folder in which the command starts", of=_COMMANDS, engine="WorkingDir"
    )
    user: str = declare_field(
        options.USER, "the user who runs the command, by name or id", of=_CONTAINERS, engine="User"
    )
    group_add: tuple[str, ...] = _declare_container_option(
        field_types.validated_text_list(options.GROUP, {"type": ["integer", "string"]}),
        "docker: further groups of its user, by number or name",
        engine="HostConfig.GroupAdd",
    )
    init: bool | None = _declare_container_field(
        field_types.STATED_FLAG, "docker: run a small init program as process 1; default: true"
    )
    tty: bool = declare_field(
        field_types.flag(),
        "docker: its program runs in a terminal; default: false",
        feature="tty",
        engine="Tty",
    )
    stdin_open: bool = _declare_container_field(
        field_types.flag(), "docker: standard input stays open; default: false"
    )
    stdin_once: bool = _declare_container_field(
        field_types.flag(), "docker: standard input comes from one session and ends with it; default: false"
    )
    labels: Mapping[str, str] = _declare_container_field(
        options.LABELS, "docker: labels of the container, for other programs"
    )

    # Its start and its end
    restart_policy: str = declare_field(
        field_types.optional_choice("no", "on-failure", "always", "unless-stopped"),
        "docker: the restart policy, as in Docker",
    )
    keep_container: bool | None = declare_field(
        field_types.STATED_FLAG, "docker: restarts use the same container, so its files stay; default: false"
    )
    pre_start: tuple[PreStartHook, ...] = declare_field(
        make_hook_list_type(PreStartHook),
        "docker: commands before each start, in containers of their own",
        feature="pre_start",
    )
    post_start: tuple[LifecycleHook, ...] = declare_field(
        make_hook_list_type(LifecycleHook),
        "docker: commands inside the container after each start",
        feature="post_start",
    )
    pre_stop: tuple[LifecycleHook, ...] = declare_field(
        make_hook_list_type(LifecycleHook),
        "docker: commands inside the container before its stop signal",
        feature="pre_stop",
    )
    stop_signal: str = _declare_container_option(
        field_types.text(options.SIGNAL),
        "docker: the signal that stops the container; default: the image's stop signal",
        engine="StopSignal",
    )
    stop_grace_period: int | None = _declare_container_field(
        field_types.optional_duration(
            "docker: the time between the stop signal and the kill, at most 10m; default: 10s, "
            "or 60s for a task with `results`",
            max_s=GRACE_MAX_S,
        ),
        of=(DOCKER, *_VM),
    )
    drain_period: int | None = declare_field(
        field_types.optional_duration(
            "docker: the time that a replaced instance gets to finish open requests, at most 1h", max_s=3_600
        ),
        feature="drain_period",
    )

    # Its files
    files: tuple[FileSpec, ...] = _declare_container_field(
        field_types.record_list(FileSpec),
        "docker: files that are put into the container before it starts",
        of=(DOCKER, *_VM),
    )
    read_only: bool | None = _declare_container_field(
        field_types.STATED_FLAG,
        "docker: the image's files cannot be changed",
        engine="HostConfig.ReadonlyRootfs",
    )
    unnamed_volumes: tuple[str, ...] = declare_field(
        field_types.validated_text_list(options.VOLUME),
        "docker: folders that are volumes, as if the image declared them",
    )
    tmpfs: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.IN_MEMORY),
        "docker: folders in memory, such as /run or /run:size=64m",
    )
    shm_size: int = _declare_container_field(
        field_types.byte_size("docker: size of /dev/shm, which counts as memory"), engine="HostConfig.ShmSize"
    )

    # Its network
    network_mode: str = declare_field(
        field_types.text(
            schema=schema_fragments.build_text_schema("", f"{HOST}|{NO_NETWORK}|{SHARED_NETWORK}.+")
        ),
        "docker: service:NAME, the network of another allocation; none; or host, which the node's owner must allow",
    )
    in_networks: tuple[NetworkEntry, ...] = declare_field(
        ENTRIES, "docker: the networks that it is in; default: only `default`", feature="in_networks"
    )
    deployment_network: str = declare_field(
        field_types.text(_ID, schema=schema_fragments.build_text_schema("", "[0-9a-f]{64}")),
        "docker: join the network of the deployment with this id, which has the same owner and node",
        feature="deployment_network",
    )
    expose: tuple[int, ...] = _declare_container_field(
        options.PORTS,
        "the workload's TCP ports that people can open; vm: also the ports for other allocations and "
        "health checks",
        of=(DOCKER, *_VM),
    )
    hostname: str = _declare_container_field(
        field_types.text(options.HOST_NAME), "docker: its own host name; default: its dns_name"
    )
    domainname: str = _declare_container_option(
        field_types.text(options.DOMAIN), "docker: the domain of its host name", engine="Domainname"
    )
    mac_address: str = _declare_container_field(
        field_types.text(options.MAC),
        "docker: its hardware address in the ensemble's network",
        as_in_compose=True,
    )
    network_aliases: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.NAME),
        "docker: additional host names by which other allocations reach the container",
    )
    links: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.LINK),
        "docker: this container's own aliases for allocations on the same node, such as db:mysql",
    )
    extra_hosts: tuple[str, ...] = _declare_container_field(
        options.HOSTS, "docker: entries of /etc/hosts, such as db:10.0.0.5"
    )
    dns: tuple[str, ...] = _declare_container_option(
        field_types.validated_text_list(options.ADDRESS),
        "docker: addresses of its name servers",
        engine="HostConfig.Dns",
    )
    dns_search: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.SEARCHED),
        "docker: domains in which short names are looked up",
        as_in_compose=True,
    )
    dns_opt: tuple[str, ...] = _declare_container_option(
        field_types.validated_text_list(options.RESOLVER),
        "docker: options of name lookups, such as ndots:1",
        engine="HostConfig.DnsOptions",
    )

    # Its limits
    ulimits: Mapping[str, Ulimit] = _declare_container_field(
        options.ULIMITS, "docker: limits such as nofile: 65536"
    )
    pids_limit: int = _declare_container_field(
        field_types.number(options.NO_LIMIT), "docker: the maximum number of processes", as_in_compose=True
    )
    cpuset: str = declare_engine_option(
        field_types.text(options.CORES),
        "docker: the only cores on which it runs, such as 0-3,6",
        feature="cpuset",
        engine="HostConfig.CpusetCpus",
    )
    oom_score_adj: int = _declare_container_field(
        field_types.number(-1000, 1000),
        "docker: above 0, the container is killed sooner when memory runs out; below 0 needs an allowance",
        as_in_compose=True,
    )

    # Its rights
    privileged: bool = declare_field(
        field_types.flag(), "run in privileged mode, which the node's owner must allow", of=_CONTAINERS
    )
    cap_add: tuple[str, ...] = declare_field(
        field_types.custom_text_list(FieldReader.read_texts, schema_fragments.TEXT),
        "docker: kernel capabilities to add, which the node's owner must allow",
    )
    cap_drop: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.CAPABILITY),
        "docker: kernel capabilities to drop, or ALL",
        as_in_compose=True,
    )
    security_opt: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.SECURITY),
        "docker: such as no-new-privileges:true; others need the owner's allowance",
    )
    devices: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.DEVICE),
        "docker: devices such as /dev/dri, which the node's owner must allow",
    )
    device_cgroup_rules: tuple[str, ...] = _declare_container_field(
        field_types.validated_text_list(options.DEVICE_RULE),
        "docker: such as c 188:* rmw, which the node's owner must allow",
    )
    sysctls: Mapping[str, str] = _declare_container_field(
        options.SYSCTLS, "docker: kernel settings, which the node's owner must allow"
    )
    pid: str = declare_field(options.NAMESPACE, _describe_namespace("PID"))
    ipc: str = declare_field(options.NAMESPACE, _describe_namespace("IPC"))
    userns_mode: str = _declare_container_field(options.NAMESPACE, _describe_namespace("user"))
    uts: str = _declare_container_field(options.NAMESPACE, _describe_namespace("UTS"))
    cgroup: str = _declare_container_field(options.NAMESPACE, _describe_namespace("cgroup"))
    runtime: str = declare_field(
        field_types.optional_choice("runc", "kata", default="runc"),
        "containerd: the container runtime",
        of=("containerd",),
    )

    # A virtual machine
    kernel_image: str = declare_field(field_types.text(), "vm, firecracker: the kernel to boot", of=_VM)
    kernel_args: str = declare_field(
        field_types.ANY_TEXT, "vm, firecracker: the kernel's command line", of=_VM
    )
    initrd: str = declare_field(field_types.ANY_TEXT, "vm, firecracker: the initial RAM disk", of=_VM)
    disks: tuple[VmDiskSpec, ...] = declare_field(
        field_types.record_list(VmDiskSpec), "vm: further disks", of=_VM
    )
    kvm: bool = declare_field(
        field_types.flag(), "vm: require hardware virtualization instead of emulation", of=_VM
    )
    uefi: bool = declare_field(
        field_types.flag(),
        "vm: boot with UEFI, even if the disk has a loader for a BIOS",
        of=_VM,
        feature="uefi",
    )
    ssh_keys: tuple[str, ...] = declare_field(
        field_types.custom_text_list(
            partial(FieldReader.read_texts, single='write `ssh_keys: ["ssh-ed25519 .."]`'),
            schema_fragments.TEXT,
        ),
        "vm: public keys with which its first user can log in",
        of=_VM,
    )
    user_data: str = declare_field(
        field_types.ANY_TEXT, "vm: the cloud-init user data for the first boot", of=_VM
    )
    mmds_message: str = declare_field(
        field_types.ANY_TEXT, "vm, firecracker: data that the guest finds in its cloud-init metadata", of=_VM
    )

    @classmethod
    def from_params(cls, document: Mapping[str, object] | None, executor: str = "") -> Workload:
        """Return the workload of the stored `params` of an execution."""
        declarations, values, other = cls.get_declared_fields(), dict[str, Any](), {}
        for name, value in (document or {}).items():
            try:
                values[name] = declarations[name].form.load(value)
            except KeyError, TypeError:
                other[name] = value
        return cls(type=executor, other=other, **values)

    def document(self) -> dict[str, Any]:
        """Return the `params` of its execution."""
        return {**self.other, **super().document()}

    @property
    def required_features(self) -> Iterator[str]:
        """The features that a site needs for its members."""
        for name, declared in self.get_declared_fields().items():
            if declared.feature and getattr(self, name) != declared.form.default:
                yield declared.feature

    @property
    def bundles(self) -> list[str]:
        """The digests of its uploaded files and folders."""
        return [
            *(file.bundle for file in self.files if file.bundle),
            *([self.build.context] if self.build else ()),
        ]

    @property
    def datasets(self) -> list[FileSpec]:
        """Its mounts of datasets."""
        return [file for file in self.files if file.dataset]

    @property
    def build_secrets(self) -> tuple[BuildSecret, ...]:
        """The secrets of its build."""
        return self.build.secrets if self.build else ()

    @property
    def downloads(self) -> list[str]:
        """The checksums of the files that its node downloads."""
        return [file.checksum for file in self.files if file.url]

    @property
    def attachments(self) -> tuple[NetworkAttachment, ...]:
        """Its networks. One with a way out comes first, because public ports need that."""
        attachments = (entry.attachment for entry in self.in_networks)
        return tuple(sorted(attachments, key=lambda attachment: attachment.network.internal)) or (
            NetworkAttachment(),
        )

    @property
    def is_from_compose_file(self) -> bool:
        """Whether it has both fields that every translated compose file has. A node knows no more of its origin."""
        return self.init is not None and bool(self.keep_container)

    @property
    def in_host_network(self) -> bool:
        """Whether it asks for the machine's network. The original has another word for that."""
        return (self.network_mode or self.other.get("network")) == HOST

    @property
    def hooks_before_start(self) -> list[PreStartHook]:
        """Its `pre_start` hooks, numbered."""
        return _number_hooks(PRE_START, self.pre_start)

    @property
    def hooks_after_start(self) -> list[LifecycleHook]:
        """Its `post_start` hooks, numbered."""
        return _number_hooks(POST_START, self.post_start)

    @property
    def hooks_before_stop(self) -> list[LifecycleHook]:
        """Its `pre_stop` hooks, numbered."""
        return _number_hooks(PRE_STOP, self.pre_stop)


def _number_hooks[AnyHook: LifecycleHook](kind: str, unnumbered_hooks: tuple[AnyHook, ...]) -> list[AnyHook]:
    return [replace(hook, kind=kind, number=number) for number, hook in enumerate(unnumbered_hooks, 1)]


WORKLOAD_FEATURES: Final = frozenset(
    declared.feature for declared in Workload.get_declared_fields().values() if declared.feature
)
