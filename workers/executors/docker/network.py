"""Creates and removes the private bridge network that the containers of a deployment share.

An engine needs a tenth of a second to create a network, so a node that runs containers keeps an unused one ready. The
name and the labels of a network cannot change. Its label `dms.deployment` is therefore `spare-..` for ever, and a file
says which deployment has it.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import threading
import uuid
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Network
from pathlib import Path

import psutil
from docker.errors import APIError, NotFound
from docker.types import IPAMConfig, IPAMPool

from workers.executors.base import LABEL, Cause, ExecutorError
from workers.executors.docker.engine import Engine, words


def free_subnet(
    pool: IPv4Network, prefix: int, taken: Iterable[IPv4Network], *, begin: int = 0
) -> IPv4Network | None:
    """Return a network of prefix length `prefix` in `pool` that overlaps none of `taken`, or None.

    The search goes once around the pool, from the network with the number `begin`.
    """
    used = [network for network in taken if network.overlaps(pool)]
    count, size = 1 << (prefix - pool.prefixlen), 1 << (pool.max_prefixlen - prefix)
    for number in range(begin, begin + count):
        subnet = IPv4Network((int(pool.network_address) + number % count * size, prefix))
        if not any(subnet.overlaps(network) for network in used):
            return subnet
    return None


POOL_VARIABLE = "DMS_DOCKER_SUBNETS"
POOL_DEFAULT = "10.213.0.0/16"
PREFIX = 24
TRIES = 5
LOCKS = 16
SPARE = "spare-"


def network_name(node_did: str, deployment_id: str) -> str:
    """Return the name of a deployment's network. It is short, and unique among the nodes that share the engine."""
    return "dms-" + hashlib.sha256(f"{node_did}\0{deployment_id}".encode()).hexdigest()[:20]


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold an exclusive lock between processes. Without it the engine would create two networks with the same name."""
    path.parent.mkdir(parents=True, exist_ok=True)
    handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


@dataclass(slots=True)
class Spares:
    """The networks that were made before their deployments, by their labels.

    `ready` is the unused one; `taken` has the others by the ids of their deployments.
    """

    ready: str = ""
    taken: dict[str, str] = field(default_factory=dict)


class SparesFile:
    """Where all processes of a node read and change its `Spares`."""

    def __init__(self, path: Path, lock_path: Path) -> None:
        self._path = path
        self._lock_path = lock_path

    def read(self) -> Spares:
        """Return the present state."""
        try:
            return Spares(**json.loads(self._path.read_text()))
        except (FileNotFoundError, ValueError):
            return Spares()

    @property
    def lost(self) -> bool:
        """Whether there is no file: this is a new node, or somebody has deleted it."""
        return not self._path.exists()

    @contextmanager
    def changing(self) -> Iterator[Spares]:
        """Store what the block changes. Other processes wait meanwhile."""
        with locked(self._lock_path):
            spares = self.read()
            yield spares
            try:
                self._path.parent.mkdir(parents=True, exist_ok=True)
                temporary = self._path.with_suffix(".new")
                temporary.write_text(json.dumps({"ready": spares.ready, "taken": spares.taken}))
                temporary.replace(self._path)
            except OSError as error:
                detail = f"the node could not store whose its networks are: {error}"
                raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error


class Networks:
    """The networks of one node. It remembers which ones exist, until a start proves otherwise.

    `home` is DMS_HOME.
    """

    def __init__(self, engine: Engine, node_did: str, home: Path) -> None:
        self._engine = engine
        self._node_did = node_did
        self._lock_path = home / "run" / "docker-network.lock"
        self._spares = SparesFile(home / "work" / "networks.json", self._lock_path)
        self._used = False  # whether a deployment has needed a network since the last spare one was made
        self._keeps = True  # whether the next deployment may have the networks of ended ones
        self._known: set[str] = set()
        self._choice = threading.Lock()
        self._chosen: set[IPv4Network] = set()  # for networks that are being made

    def name(self, deployment_id: str) -> str:
        """Return the name of the deployment's network, whether it exists or not."""
        return self._named(self._label(deployment_id))

    def _label(self, deployment_id: str) -> str:
        return self._spares.read().taken.get(deployment_id, deployment_id)

    def _named(self, label: str) -> str:
        return network_name(self._node_did, label)

    def choose(self, deployment_id: str) -> str:
        """Return the name of the deployment's network. A deployment without a network gets the one that is ready."""
        self._used = self._keeps = True
        if self._spares.lost:
            self.deployments(self._node_did)  # finds out whose the networks are
        spares = self._spares.read()
        if spares.ready and deployment_id not in spares.taken:
            with self._locked(deployment_id), self._engine.errors("looking for the deployment's network"):
                self._take(deployment_id)
        return self.name(deployment_id)

    def _take(self, deployment_id: str) -> None:
        own = self._named(deployment_id)
        if own in self._known or self._engine.client().networks(names=[own]):
            return
        with self._spares.changing() as spares:
            if spares.ready and deployment_id not in spares.taken:
                spares.taken[deployment_id], spares.ready = spares.ready, ""
                self._known.add(self._named(spares.taken[deployment_id]))

    @contextmanager
    def _locked(self, deployment_id: str) -> Iterator[None]:
        """Decide and create in one process at a time.

        Networks of different deployments are made at the same time; a few locks suffice for that.
        """
        number = int(self._named(deployment_id)[-2:], 16) % LOCKS
        with locked(self._lock_path.with_suffix(f".{number}.lock")):
            yield

    def ensure(self, deployment_id: str) -> str:
        """Return the name of the deployment's network, and create the network when it does not exist."""
        name = self.choose(deployment_id)
        if name in self._known:
            return name
        with self._locked(deployment_id), self._engine.errors("making the deployment's network"):
            label = self._label(deployment_id)
            name = self._named(label)
            if name not in self._known:
                self._create(name, label)
                self._known.add(name)
        return name

    def forget(self, deployment_id: str) -> None:
        """Forget that the network exists, so that the next `ensure` asks the engine."""
        self._known.discard(self.name(deployment_id))

    def stand_by(self, *, wanted: bool) -> None:
        """Have a network ready for the next deployment if there was one lately; remove it if it is not `wanted`."""
        # If the engine cannot create one, the next deployment leads here again.
        used, self._used = self._used, False
        self._keeps = wanted
        ready = self._spares.read().ready
        if not wanted and ready:
            with self._spares.changing() as spares:
                ready, spares.ready = spares.ready, ""
            self.remove(ready)
        elif wanted and used and not ready:
            label = f"{SPARE}{uuid.uuid4().hex[:12]}"
            with self._engine.errors("making a network for the next deployment"):
                self._create(self._named(label), label)
            if not self._offer(label):
                self.remove(label)

    def _offer(self, label: str) -> bool:
        """Let the next deployment have an unused network. Return False if another one is ready."""
        with self._spares.changing() as spares:
            if not spares.ready:
                spares.ready = label
            return spares.ready == label

    def _keep(self, deployment_id: str, label: str) -> bool:
        """Keep the spare network of an ended deployment for the next one. Return False if it has to be removed."""
        with self._spares.changing() as spares:
            if spares.ready:
                return False
            # First of all: a container that is created later finds that its deployment has another network by now.
            spares.taken.pop(deployment_id, None)
        if self._is_empty(self._named(label)) and self._offer(label):
            return True
        with self._spares.changing() as spares:
            spares.taken.setdefault(deployment_id, label)
        return False

    def _is_empty(self, name: str) -> bool:
        """Return whether the network exists and no container is in it, not even one that does not run."""
        client = self._engine.client()
        with suppress(NotFound):
            found = client.inspect_network(name)
            return not found.get("Containers") and not client.containers(all=True, filters={"network": name})
        return False

    def remove(self, deployment_id: str) -> None:
        """Remove the deployment's network. Harmless when it is gone; ExecutorError while executions use it."""
        label = self._label(deployment_id)
        name = self._named(label)
        advice = "remove its executions first"
        with self._engine.errors("removing the deployment's network"):
            if label != deployment_id and self._keeps and self._keep(deployment_id, label):
                return
            self._known.discard(name)
            refusal = self._refusal(name)
            if refusal and self._forgotten_disconnect(name):
                refusal = self._refusal(name)
                # An engine that starts and removes many containers at once may miscount them until it restarts.
                advice = (
                    "no execution is in it: the removal works later, or after the engine has been restarted"
                )
        if refusal:
            detail = f"the deployment's network is in use: {refusal}; {advice}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True)
        if label != deployment_id:
            with self._spares.changing() as spares:
                spares.taken.pop(deployment_id, None)

    def _refusal(self, name: str) -> str:
        """Remove the network; return the engine's message when it is still in use, else an empty text."""
        try:
            self._engine.client().remove_network(name)
        except NotFound:
            return ""
        except APIError as error:
            if "active endpoints" not in words(error):
                raise
            return words(error)
        return ""

    def deployments(self, node_did: str) -> list[str]:
        """Return the ids of the deployments that have a network with the node's label.

        A spare network of which the file says nothing belongs to the deployment whose containers are in it.
        """
        with self._engine.errors("listing networks", Cause.ENGINE_UNREACHABLE):
            found = self._engine.client().networks(filters={"label": [f"{LABEL}.node={node_did}"]})
            marks = [(network.get("Labels") or {}).get(f"{LABEL}.deployment") for network in found]
            labels = [str(label) for label in marks if label]
            spares = self._spares.read()
            known = {spares.ready, *spares.taken.values()}
            unknown = [label for label in labels if label.startswith(SPARE) and label not in known]
            users = {user: label for label in unknown if (user := self._user(self._named(label)))}
        if users or self._spares.lost:
            with self._spares.changing() as spares:
                spares.taken = users | spares.taken
        whose = {label: deployment_id for deployment_id, label in spares.taken.items()}
        return [whose.get(label, label) for label in labels if label != spares.ready]

    def _user(self, name: str) -> str:
        """Return the deployment whose containers are in the network; an empty text without any."""
        found = self._engine.client().containers(all=True, filters={"network": name})
        marks = [(container.get("Labels") or {}).get(f"{LABEL}.deployment") for container in found]
        return next((str(mark) for mark in marks if mark), "")

    def _forgotten_disconnect(self, name: str) -> bool:
        """Disconnect the endpoints of removed containers. Return False when a container is still in the network.

        An engine under load sometimes removes a container without its endpoint in the network. The network would then
        stay for ever, and an engine has room for only about thirty.
        """
        client = self._engine.client()
        if client.containers(all=True, filters={"network": name}):
            return False
        with suppress(NotFound):
            for end in (client.inspect_network(name).get("Containers") or {}).values():
                # The engine may have removed the endpoint in the meantime.
                with suppress(NotFound):
                    client.disconnect_container_from_network(end["Name"], name, force=True)
        return True

    def _create(self, name: str, label: str) -> None:
        labels = {f"{LABEL}.node": self._node_did, f"{LABEL}.deployment": label}
        addresses: IPAMConfig | None = None
        refused: list[IPv4Network] = []
        try:
            for _ in range(TRIES):
                try:
                    self._engine.client().create_network(
                        name, driver="bridge", labels=labels, check_duplicate=True, ipam=addresses
                    )
                    return
                except APIError as error:
                    text = words(error)
                    if error.status_code == 409 and "already exists" in text:
                        return
                    if "address pool" not in text and "Pool overlaps" not in text:
                        raise
                # The engine's default pool has room for about thirty networks. Further ones get a smaller subnet here.
                with self._choice:
                    subnet = self._free_subnet({*refused, *self._chosen}, name)
                    if subnet is None:
                        break
                    refused.append(subnet)
                    self._chosen.add(subnet)
                addresses = IPAMConfig(pool_configs=[IPAMPool(subnet=str(subnet))])
        finally:
            with self._choice:
                self._chosen.difference_update(refused)
        detail = (
            f"address_pool_exhausted: no free addresses for another network; shut deployments down, add "
            f"default-address-pools to the engine's configuration, or set {POOL_VARIABLE} to a larger range"
        )
        raise ExecutorError(Cause.START_FAILED, detail, transient=True)

    def _free_subnet(self, refused: Iterable[IPv4Network], name: str) -> IPv4Network | None:
        taken = list(refused)
        for network in self._engine.client().networks():
            for config in (network.get("IPAM") or {}).get("Config") or ():
                if "." in str(config.get("Subnet", "")):
                    taken.append(IPv4Network(config["Subnet"], strict=False))
        for addresses in psutil.net_if_addrs().values():
            for entry in addresses:
                if entry.family.name == "AF_INET" and entry.netmask:
                    taken.append(IPv4Network(f"{entry.address}/{entry.netmask}", strict=False))
        pool = IPv4Network(os.environ.get(POOL_VARIABLE) or POOL_DEFAULT)
        # Nodes that share the engine choose at the same time: from one beginning, all would choose the same subnet.
        return free_subnet(pool, max(PREFIX, pool.prefixlen), taken, begin=int(name[-6:], 16))
