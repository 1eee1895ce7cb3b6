"""Keeps one router for each deployment whose private network reaches beyond this machine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from docker.errors import APIError, DockerException

from deployments.access.subnet.rules.wire import Endpoint, NetworkPlan, Report
from node.workers.locks import hold_file_lock
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.images import base
from workers.images.programs import located
from workers.network.router.container import CARRIER, IMAGE, ROUTER, TUN, Container, Found, Outside
from workers.network.router.keys import PORTS_VARIABLE, Identities, Identity, port_range
from workers.network.router.rules import settings
from workers.network.router.rules.layout import NOWHERE, RouterHost, layout_of, shares_of, within
from workers.network.router.rules.names import Views

KERNEL_MODULE: Final = Path("/sys/module/wireguard")
PORT_TRIES: Final = 8
# The other endpoints of a member are those under which its peers see it.
HOSTS_MAX: Final = 5
# Routers share their locks, so that no file stays behind for each of them.
LOCK_DIGITS: Final = 1


class Unfit(Exception):
    """The machine cannot run this router. The message says why."""


class Routers:
    """The routers of one node. `home` is DMS_HOME. Several processes may use them at once."""

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._locks = home / "run"
        self._identities = Identities(home / "work" / "routers")
        self._outside = Outside(engine, node_did)
        self._has_image = False
        self._foreign: str | None = None

    def lacking(self) -> str:
        """Return why this machine cannot run routers, or ""."""
        packages = IMAGE.missing_packages()
        if not KERNEL_MODULE.exists() and not located(CARRIER):
            packages.append(CARRIER)
        if packages:
            return f"this machine lacks programs for routers: apt install {' '.join(packages)}"
        if not KERNEL_MODULE.exists() and not Path(TUN).exists():
            return f"this machine has neither WireGuard in its kernel nor {TUN}: modprobe wireguard"
        try:
            port_range()
        except ValueError as error:
            return str(error)
        if self._foreign is None:
            with self._engine.errors("asking for the engine's machine", Cause.ENGINE_UNREACHABLE):
                self._foreign = (
                    "" if self._runs_own_programs() else "the engine is on another kind of machine"
                )
        return self._foreign

    def _runs_own_programs(self) -> bool:
        try:
            base.demand_same_machine(self._engine.client(), IMAGE.reference)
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
        views: Views | None = None,
    ) -> Report:
        """Have the deployment's router run as the plan says, and return its key, endpoints and links.

        `bridges` names the engine's network of each segment, and `hosts` are the addresses under which others may reach
        the machine. `views` gives the segments of each address whose container is in several. A call that changes
        nothing costs two questions to the engine. After ExecutorError a later call may succeed.
        """
        report = Report(member=member_id, generation=plan.generation)
        named = [host for host in dict.fromkeys(hosts) if not within(host, NOWHERE)][:HOSTS_MAX]
        container = Container(self._engine, self._node_did, deployment_id)
        shares = shares_of(plan, member_id)
        seated = {key: name for key, name in bridges.items() if key in shares}
        with hold_file_lock(self._lock(container)), self._engine.errors("setting up the deployment's router"):
            try:
                identity, found, status = self._running(container, self._identities.of(deployment_id), named)
                wanted = {name: shares[key].router for key, name in seated.items()}
                if container.connect(found, wanted, self._outside.name):
                    found = _existing(container)
                attachments = {key: found.attachment(name) for key, name in seated.items()}
                place = RouterHost(identity.port, found.attachment(self._outside.name), attachments)
                layout = layout_of(plan, member_id, identity.public_key, place)
                files = settings.files(layout, identity.private_key, plan.names, views or {})
                status = _loaded(container, files, status)
            except Unfit as unfit:
                return report.model_copy(update={"problem": str(unfit)[:500]})
        endpoints = tuple(Endpoint(host=host, port=identity.port) for host in named)
        links = settings.links(layout, status)
        return report.model_copy(
            update={"public_key": identity.public_key, "endpoints": endpoints, "links": links}
        )

    def _running(
        self, container: Container, identity: Identity, hosts: Sequence[IPv4Address]
    ) -> tuple[Identity, Found, settings.Status]:
        """Return a router that forwards nothing but what its settings allow. Any other one is replaced."""
        found = container.found()
        if not (found and found.serves(identity.port) and found.addresses.get(self._outside.name)):
            if lack := self.lacking():
                raise Unfit(lack)
            container.remove()
            identity, found = self._started(container, identity, hosts), None
        status = container.status_when(lambda one: bool(one.digest))
        if status is None:
            container.remove()
            raise _ended()
        if status.fault and status.digest == settings.NOTHING:
            container.remove()
            raise _refused(status)
        return identity, found or _existing(container), status

    def _started(self, container: Container, identity: Identity, hosts: Sequence[IPv4Address]) -> Identity:
        image_lock = self._locks / "router-image.lock"
        if not self._has_image:  # an image that the engine has already may hold programs with known faults
            IMAGE.ensure(self._engine, image_lock)
            self._has_image = True
        with hold_file_lock(self._locks / "routers.lock"):
            self._outside.ensure()
            for port in self._identities.ports(identity)[:PORT_TRIES]:
                # The file comes first, so that `deployments` also leads to a network without a container.
                chosen = replace(identity, port=port)
                self._identities.keep(chosen)
                start = partial(container.start, self._outside.name, port, hosts)
                if IMAGE.using(self._engine, image_lock, start):
                    return chosen
        raise Unfit(f"no UDP port is free for a router: set {PORTS_VARIABLE} to a larger range")

    def remove(self, deployment_id: str) -> None:
        """Remove the deployment's router and its key. The last one takes the network of the routers with it."""
        container = Container(self._engine, self._node_did, deployment_id)
        with hold_file_lock(self._lock(container)), self._engine.errors("removing the deployment's router"):
            container.remove()
            with hold_file_lock(self._locks / "routers.lock"):
                if not self._contained():
                    self._outside.remove()
                self._identities.drop(deployment_id)

    def deployments(self) -> list[str]:
        """Return the ids of the deployments that have a router, or the key of one."""
        with self._engine.errors("listing routers", Cause.ENGINE_UNREACHABLE):
            return sorted({*self._contained(), *(one.deployment_id for one in self._identities.all())})

    def _contained(self) -> list[str]:
        marks = [f"{LABEL}.node={self._node_did}", f"{EXECUTOR}={ROUTER}"]
        listed = self._engine.client().containers(all=True, filters={"label": marks})
        return [str(one["Labels"][f"{LABEL}.deployment"]) for one in listed]

    def _lock(self, container: Container) -> Path:
        return self._locks / f"router-{container.name[-LOCK_DIGITS:]}.lock"


def _existing(container: Container) -> Found:
    found = container.found()
    if found is None or not all(found.addresses.values()):
        raise _ended()
    return found


def _loaded(container: Container, files: Mapping[str, str], status: settings.Status) -> settings.Status:
    """Return the status of the router once it has these settings."""
    digest = settings.digest(files)
    if status.digest != digest:
        container.send(settings.archive(files))
        reached = container.status_when(lambda one: one.digest == digest)
        if reached is None:
            container.remove()
            raise _ended()
        status = reached
    if status.fault:
        raise _refused(status)
    return status


def _refused(status: settings.Status) -> Unfit:
    return Unfit(f"the router does not work on this machine: {status.fault}")


def _ended() -> ExecutorError:
    return ExecutorError(
        Cause.START_FAILED, "the deployment's router has ended or does not answer", transient=True
    )
