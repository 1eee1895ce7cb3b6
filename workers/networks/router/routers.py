"""Keeps one router, with a stable key and UDP port, for each private network that reaches beyond this machine."""

import base64
import hashlib
import json
import os
import random
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from docker.errors import APIError, DockerException

from capabilities.rules.file_locks import hold_file_lock
from deployments.networks.rules.wire import Endpoint, NetworkPlan, Report
from workers.docker.engine import Engine
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.images import base
from workers.images.base import find_host_program
from workers.networks.router.container import (
    IMAGE,
    ROUTER,
    TUN,
    WIREGUARD_GO,
    InspectedRouter,
    RouterContainer,
    UplinkNetwork,
)
from workers.networks.rules import settings
from workers.networks.rules.layout import (
    UNROUTABLE,
    RouterHost,
    compute_router_layout,
    is_in_networks,
    select_usable_shares,
)
from workers.networks.rules.settings import SegmentsByAddress

KERNEL_MODULE: Final = Path("/sys/module/wireguard")
PORT_TRIES: Final = 8
# The other endpoints of a member are those under which its peers see it.
HOSTS_MAX: Final = 5
# Routers share their locks, so that no file stays behind for each of them.
LOCK_DIGITS: Final = 1

PORTS_VARIABLE: Final = "DMS_ROUTER_PORTS"
# The ports that instances get by default begin above these.
PORTS_DEFAULT: Final = "15000-15999"
PORT_MIN, PORT_MAX = 1024, 65535


@dataclass(frozen=True)
class RouterIdentity:
    """A router as the other members know it."""

    deployment_id: str
    port: int
    private_key: str = field(repr=False)

    @property
    def public_key(self) -> str:
        """The key as WireGuard writes it."""
        private = X25519PrivateKey.from_private_bytes(base64.b64decode(self.private_key))
        return base64.b64encode(private.public_key().public_bytes_raw()).decode()


class RouterIdentityStore:
    """The identities of a node's routers, each in a file that only the site's user can read."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def load_or_generate(self, deployment_id: str) -> RouterIdentity:
        """Return the stored identity of the deployment's router, or a new one without a port."""
        identity = _read(self._file(deployment_id))
        if identity is None:
            private_key = base64.b64encode(X25519PrivateKey.generate().private_bytes_raw()).decode()
            identity = RouterIdentity(deployment_id, 0, private_key)
        return identity

    def list_candidate_ports(self, identity: RouterIdentity) -> list[int]:
        """Return the ports to try for a router: its own one first, and none of another router."""
        allowed = read_router_port_range()
        free = list(set(allowed) - {stored.port for stored in self.all()})
        random.shuffle(free)
        return [identity.port, *free] if identity.port in allowed else free

    def save(self, identity: RouterIdentity) -> None:
        """Store an identity."""
        file = self._file(identity.deployment_id)
        try:
            self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            temporary = file.with_suffix(".new")
            temporary.touch(mode=0o600)
            temporary.write_text(json.dumps(asdict(identity)))
            temporary.replace(file)
        except OSError as error:
            detail = f"the machine could not store the key of a router: {error}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error

    def drop(self, deployment_id: str) -> None:
        """Delete the key of the deployment's router."""
        for suffix in (".json", ".new"):
            self._file(deployment_id).with_suffix(suffix).unlink(missing_ok=True)

    def all(self) -> list[RouterIdentity]:
        """Return the stored identities."""
        return [identity for file in self._folder.glob("*.json") if (identity := _read(file))]

    def _file(self, deployment_id: str) -> Path:
        return self._folder / f"{hashlib.sha256(deployment_id.encode()).hexdigest()[:20]}.json"


class RouterUnsupportedError(Exception):
    """The machine cannot run this router. The message says why."""


class Routers:
    """The routers of one node. `home` is DMS_HOME. Several processes may use them at once."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._locks = home / "run"
        self._identities = RouterIdentityStore(home / "work" / "routers")
        self._outside = UplinkNetwork(engine, node_did)
        self._has_image = False
        self._foreign: str | None = None

    def describe_unavailability(self) -> str:
        """Return why this machine cannot run routers, or ""."""
        packages = IMAGE.list_missing_packages()
        if not KERNEL_MODULE.exists() and not find_host_program(WIREGUARD_GO):
            packages.append(WIREGUARD_GO)
        if packages:
            return f"this machine lacks programs for routers: apt install {' '.join(packages)}"
        if not KERNEL_MODULE.exists() and not Path(TUN).exists():
            return f"this machine has neither WireGuard in its kernel nor {TUN}: modprobe wireguard"
        try:
            read_router_port_range()
        except ValueError as error:
            return str(error)
        if self._foreign is None:
            with self._engine.translate_errors("asking for the engine's machine", Cause.ENGINE_UNREACHABLE):
                self._foreign = (
                    "" if self._runs_own_programs() else "the engine is on another kind of machine"
                )
        return self._foreign

    def _runs_own_programs(self) -> bool:
        try:
            base.require_same_platform(self._engine.client(), IMAGE.reference)
        except APIError:
            raise
        except DockerException:
            return False
        return True

    def apply(
        self,
        deployment_id: str,
        member_id: str,
        plan: NetworkPlan,
        bridges: Mapping[str, str],
        hosts: Sequence[IPv4Address],
        *,
        views: SegmentsByAddress | None = None,
        internal_segments: frozenset[str] = frozenset(),
    ) -> Report:
        """Have the deployment's router run as the plan says, and return its key, endpoints and links.

        `bridges` names the engine's network of each segment, and `hosts` are the addresses under which others may reach
        the machine. `views` gives the segments of each address whose container is in several. A container that is only
        in `internal_segments` resolves no internet names.

        A call that changes nothing costs two questions to the engine. After ExecutorError a later call may succeed.
        """
        report = Report(member=member_id, generation=plan.generation)
        named = [host for host in dict.fromkeys(hosts) if not is_in_networks(host, UNROUTABLE)][:HOSTS_MAX]
        container = RouterContainer(self._engine, self._node_did, deployment_id)
        shares = select_usable_shares(plan, member_id)
        seated = {key: name for key, name in bridges.items() if key in shares}
        with (
            hold_file_lock(self._get_lock_path(container)),
            self._engine.translate_errors("setting up the deployment's router"),
        ):
            try:
                identity, inspected, status = self._ensure_running(
                    container, self._identities.load_or_generate(deployment_id), named
                )
                wanted = {name: shares[key].router for key, name in seated.items()}
                if container.connect(inspected, wanted, self._outside.name):
                    inspected = _require_connected(container)
                attachments = {key: inspected.get_attachment(name) for key, name in seated.items()}
                outside = inspected.get_attachment(self._outside.name)
                place = RouterHost(identity.port, outside, attachments, internal_segments)
                layout = compute_router_layout(plan, member_id, identity.public_key, place)
                files = settings.render_router_files(layout, identity.private_key, plan.names, views or {})
                status = _ensure_settings_loaded(container, files, status)
            except RouterUnsupportedError as error:
                return report.model_copy(update={"problem": str(error)[:500]})
        endpoints = tuple(Endpoint(host=host, port=identity.port) for host in named)
        links = settings.compute_peer_links(layout, status)
        return report.model_copy(
            update={"public_key": identity.public_key, "endpoints": endpoints, "links": links}
        )

    def _ensure_running(
        self, container: RouterContainer, identity: RouterIdentity, hosts: Sequence[IPv4Address]
    ) -> tuple[RouterIdentity, InspectedRouter, settings.RouterStatus]:
        """Return a router that forwards nothing but what its settings allow. Any other one is replaced."""
        inspected = container.inspect()
        if not (
            inspected and inspected.is_serving(identity.port) and inspected.addresses.get(self._outside.name)
        ):
            if lack := self.describe_unavailability():
                raise RouterUnsupportedError(lack)
            container.remove()
            identity, inspected = self._start_on_free_port(container, identity, hosts), None
        status = container.wait_for_status(lambda latest: bool(latest.digest))
        if status is None:
            container.remove()
            raise _build_ended_error()
        if status.fault and status.digest == settings.NOTHING:
            container.remove()
            raise _build_unsupported_error(status)
        return identity, inspected or _require_connected(container), status

    def _start_on_free_port(
        self, container: RouterContainer, identity: RouterIdentity, hosts: Sequence[IPv4Address]
    ) -> RouterIdentity:
        image_lock = self._locks / "router-image.lock"
        if not self._has_image:  # an image that the engine has already may hold programs with known faults
            IMAGE.ensure(self._engine, image_lock)
            self._has_image = True
        with hold_file_lock(self._locks / "routers.lock"):
            self._outside.ensure()
            for port in self._identities.list_candidate_ports(identity)[:PORT_TRIES]:
                # The file comes first, so that `list_deployments` also leads to a network without a container.
                chosen = replace(identity, port=port)
                self._identities.save(chosen)
                start = partial(container.start, self._outside.name, port, hosts)
                if IMAGE.run_with_image(self._engine, image_lock, start):
                    return chosen
        raise RouterUnsupportedError(
            f"no UDP port is free for a router: set {PORTS_VARIABLE} to a larger range"
        )

    def remove(self, deployment_id: str) -> None:
        """Remove the deployment's router and its key. The last one takes the network of the routers with it."""
        container = RouterContainer(self._engine, self._node_did, deployment_id)
        with (
            hold_file_lock(self._get_lock_path(container)),
            self._engine.translate_errors("removing the deployment's router"),
        ):
            container.remove()
            with hold_file_lock(self._locks / "routers.lock"):
                if not self._list_container_deployments():
                    self._outside.remove()
                self._identities.drop(deployment_id)

    def list_deployments(self) -> list[str]:
        """Return the ids of the deployments that have a router, or the key of one."""
        with self._engine.translate_errors("listing routers", Cause.ENGINE_UNREACHABLE):
            return sorted(
                {
                    *self._list_container_deployments(),
                    *(identity.deployment_id for identity in self._identities.all()),
                }
            )

    def _list_container_deployments(self) -> list[str]:
        label_filters = [f"{LABEL}.node={self._node_did}", f"{EXECUTOR}={ROUTER}"]
        containers = self._engine.client().containers(all=True, filters={"label": label_filters})
        return [str(container["Labels"][f"{LABEL}.deployment"]) for container in containers]

    def _get_lock_path(self, container: RouterContainer) -> Path:
        return self._locks / f"router-{container.name[-LOCK_DIGITS:]}.lock"


def _require_connected(container: RouterContainer) -> InspectedRouter:
    inspected = container.inspect()
    if inspected is None or not all(inspected.addresses.values()):
        raise _build_ended_error()
    return inspected


def _ensure_settings_loaded(
    container: RouterContainer, files: Mapping[str, str], status: settings.RouterStatus
) -> settings.RouterStatus:
    """Return the status of the router once it has these settings."""
    digest = settings.digest_router_files(files)
    if status.digest != digest:
        container.send_settings(settings.pack_router_files(files))
        reached = container.wait_for_status(lambda latest: latest.digest == digest)
        if reached is None:
            container.remove()
            raise _build_ended_error()
        status = reached
    if status.fault:
        raise _build_unsupported_error(status)
    return status


def _build_unsupported_error(status: settings.RouterStatus) -> RouterUnsupportedError:
    return RouterUnsupportedError(f"the router does not work on this machine: {status.fault}")


def _build_ended_error() -> ExecutorError:
    return ExecutorError(
        Cause.START_FAILED, "the deployment's router has ended or does not answer", transient=True
    )


def read_router_port_range() -> range:
    """Return the UDP ports that the owner leaves to routers. ValueError says what is wrong with the variable."""
    text = os.environ.get(PORTS_VARIABLE, "").strip() or PORTS_DEFAULT
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, 0)
    if not PORT_MIN <= first <= last <= PORT_MAX:
        raise ValueError(
            f"{PORTS_VARIABLE} is {text[:40]!r}; give ports from {PORT_MIN} to {PORT_MAX}, such as {PORTS_DEFAULT}"
        )
    return range(first, last + 1)


def _read(file: Path) -> RouterIdentity | None:
    """Return the identity in a file; None if it is missing or damaged."""
    with suppress(FileNotFoundError, ValueError, TypeError):
        identity = RouterIdentity(**json.loads(file.read_text()))
        return identity if identity.public_key else None
    return None
