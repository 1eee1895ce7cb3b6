"""Keeps the node's table in step with its networks, their orders and the machine's addresses."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from docker.errors import NotFound

from node.firewall.rules.egress import Egress, Reach
from node.workers.locks import hold_file_lock
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.network.bridges import NETWORK, PROOF, Networks, is_guarded
from workers.network.firewall import bridges, rules
from workers.network.firewall.files import Files, Loaded
from workers.network.firewall.watchdog import Watchdog
from workers.network.names.doubles import network_inspect
from workers.network.names.routes import RESOLVERS
from workers.network.names.subnets import of_machine

# The egress of a guarded network that no deployment has. Most guests need just this, so their start loads nothing.
USUAL: Final = Egress(Reach.INTERNET)


def _digest(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:32]


class Table:
    """The table of one node, which exists while the node has a guarded network. `home` is DMS_HOME."""

    def __init__(self, engine: Engine, networks: Networks, files: Files, node_did: str, home: Path) -> None:
        self._engine = engine
        self._networks = networks
        self._files = files
        self._node_did = node_did
        self._lock = home / "run" / "firewall.lock"
        self.watchdog = Watchdog(engine, node_did, home)

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Keep the node's other threads and processes from the table and the watchdog."""
        with hold_file_lock(self._lock):
            try:
                with self._engine.errors("the engine"):
                    yield
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE:
                    raise
                detail = f"the firewall cannot be loaded: {error.detail}"
                raise ExecutorError(error.cause, detail, transient=error.transient) from error

    def may_have(self, names: Collection[str]) -> bool:
        """Say whether one of these networks may be in the table. The call waits for nobody."""
        loaded = self._files.loaded()
        return loaded is not None and (not loaded.shift or bool(loaded.networks.keys() & names))

    def holds(self, names: Collection[str], egress: Egress) -> bool:
        """Say whether the table gives these networks this egress. The caller has the turn."""
        loaded = self._files.loaded()
        if loaded is None or not loaded.shift or loaded.shift != self.watchdog.shift():
            return False
        for name in names:
            with suppress(NotFound):  # the start finds that out, makes it again, and asks again
                found = network_inspect(self._engine.client(), name)
                needed = egress.guarded or name in loaded.networks
                if needed and loaded.networks.get(name) != _digest(found["Id"], egress):
                    return False
        return True

    def wanted(self) -> dict[str, rules.Guarded]:
        """Return the networks that belong into the table, by their names."""
        listed = self._engine.client().networks(filters={"label": [f"{LABEL}.node={self._node_did}"]})
        holders, found = self._networks.holders(), {}
        for network in listed:
            labels, name = network.get("Labels") or {}, network["Name"]
            label = labels.get(f"{LABEL}.deployment", "")
            # A deployment may have further networks, in which only the node's own containers are.
            of_workloads = label and (NETWORK in labels or name == self._networks.named(label))
            order = self._files.order(holders.get(label, label)) if of_workloads else None
            gateway = bridges.gateway_of(network)
            born_guarded = bool(gateway) or PROOF in labels or is_guarded(label)
            egress = (order.egress if born_guarded else order.applied) if order else Egress()
            if order is None and born_guarded:
                egress = USUAL
            if (born_guarded or egress.guarded) and (interface := bridges.interface(self._engine, network)):
                found[name] = rules.Guarded(network["Id"], interface, egress, gateway, PROOF in labels)
        return found

    def load(self, *, anew: bool = False) -> None:
        """Make the table what it should be, and then open the latches. The caller has the turn."""
        try:
            self._load(anew=anew)
        except ExecutorError as error:
            if not error.transient or error.cause is Cause.ENGINE_UNREACHABLE:
                raise
            self._load(anew=True)  # with a new watchdog

    def _load(self, *, anew: bool) -> None:
        wanted, loaded = self.wanted(), self._files.loaded()
        if not wanted:
            if loaded is not None:
                self.watchdog.dismiss()
                self._files.note(None)
            return
        if loaded is None:
            self._doubt()  # whoever comes after a killed worker finds that there is something to remove
        shift = self.watchdog.on_duty()
        listings = self.watchdog.listings()
        around, guarded = self._surroundings(listings), list(wanted.values())
        first, second = (
            rules.ruleset(
                self._node_did, guarded, around, gateway_resolves=self._engine.traits.podman, rejects=rejects
            )
            for rejects in (True, False)
        )
        networks = {name: _digest(one.network_id, one.egress) for name, one in wanted.items()}
        now = Loaded(shift, _digest(first), networks)
        if changes := anew or loaded is None or (loaded.shift, loaded.digest) != (shift, now.digest):
            self._doubt()
            self.watchdog.load(first, second)
        self.watchdog.unlatch(rules.latched(guarded, listings))
        if changes or now != loaded:
            with suppress(ExecutorError):  # on a full disk each start loads the table
                self._files.note(now)

    def _doubt(self) -> None:
        with suppress(OSError):
            self._files.doubt()

    def _surroundings(self, listings: str) -> rules.Surroundings:
        """Add what the site sees. A rootless engine does not see the machine, and a container's resolv.conf ages."""
        if not self._engine.is_local:
            return rules.surroundings_in(listings)
        for file in RESOLVERS:
            with suppress(OSError, ValueError):
                listings += f"\n{file.read_text()}"
        return rules.surroundings_in(listings, of_machine())
