"""Keeps the node's nftables table in step with its networks, and stores the egress of each deployment in files."""

import hashlib
import json
import uuid
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from typing import Final

from docker.errors import NotFound

from capabilities.rules.file_locks import hold_file_lock
from node.firewall.rules.policy import Egress, FirewallOpening, Reach
from workers.docker.engine import Engine
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.firewall import bridges, rules
from workers.firewall.watchdog import Watchdog
from workers.networks.bridges import FIREWALL_TEST_LABEL, NETWORK, NetworkPool, is_guarded
from workers.networks.names.duplicate_networks import inspect_network_by_name
from workers.networks.names.subnets import RESOLVERS, list_interface_subnets

# The egress of a guarded network that no deployment has. Most guests need just this, so their start loads nothing.
DEFAULT_GUARDED_EGRESS: Final = Egress(Reach.INTERNET)


@dataclass(frozen=True, slots=True)
class EgressPolicy:
    """The egress of a deployment. One that is `spared` began before the firewall existed, and goes on without it."""

    egress: Egress
    spared: bool = False

    @property
    def effective_egress(self) -> Egress:
        """The egress that the table gives it."""
        return Egress() if self.spared or not self.egress.guarded else self.egress


@dataclass(frozen=True, slots=True)
class LoadedTable:
    """The table that a `shift` of the watchdog keeps: a digest of its rules, and one of each network by its name."""

    shift: str = ""
    digest: str = ""
    networks: Mapping[str, str] = field(default_factory=dict)


class FirewallStore:
    """The firewall's files in `folder`. A damaged file counts as missing."""

    def __init__(self, folder: Path) -> None:
        self._orders = folder / "deployments"
        self._loaded = folder / "loaded.json"

    def find_policy(self, deployment_id: str) -> EgressPolicy | None:
        """Return the order of a deployment."""
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
            stored = json.loads((self._orders / deployment_id).read_text())
            openings = (
                FirewallOpening(IPv4Network(opening["addresses"]), opening["port"], opening["protocol"])
                for opening in stored["egress"]["openings"]
            )
            return EgressPolicy(Egress(Reach(stored["egress"]["reach"]), tuple(openings)), stored["spared"])
        return None

    def save_policy(self, deployment_id: str, policy: EgressPolicy) -> None:
        """Store the order of a deployment."""
        self._write(self._orders / deployment_id, asdict(policy))

    def delete_policy(self, deployment_id: str) -> None:
        """Forget the order of a deployment."""
        (self._orders / deployment_id).unlink(missing_ok=True)

    def list_deployments(self) -> list[str]:
        """Return the deployments that have an order."""
        return [file.name for file in self._orders.glob("*")]

    def read_table_state(self) -> LoadedTable | None:
        """Return what the table holds; None if the node has none."""
        try:
            return LoadedTable(**json.loads(self._loaded.read_text()))
        except FileNotFoundError:
            return None
        except ValueError, TypeError:
            return LoadedTable()

    def record_table_state(self, loaded: LoadedTable | None) -> None:
        """Store what the table holds."""
        if loaded is None:
            self._loaded.unlink(missing_ok=True)
        else:
            self._write(self._loaded, asdict(loaded))

    def mark_table_unknown(self) -> None:
        """Say that there may be a table with unknown rules. This needs no room on the disk."""
        self._loaded.parent.mkdir(parents=True, exist_ok=True)
        self._loaded.write_bytes(b"")

    def _write(self, file: Path, document: Mapping[str, object]) -> None:
        temporary = self._loaded.with_name(f"{uuid.uuid4().hex}.new")
        try:
            file.parent.mkdir(parents=True, exist_ok=True)
            temporary.write_text(json.dumps(document, default=str))
            temporary.replace(file)
        except OSError as error:
            with suppress(OSError):
                temporary.unlink()
            detail = f"the machine could not store a file of its firewall: {error}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from error


def _digest(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:32]


class FirewallTable:
    """The table of one node, which exists while the node has a guarded network. `home` is DMS_HOME."""

    def __init__(
        self, engine: Engine, networks: NetworkPool, files: FirewallStore, node_did: str, home: Path
    ) -> None:
        self._engine = engine
        self._networks = networks
        self._files = files
        self._node_did = node_did
        self._lock = home / "run" / "firewall.lock"
        self.watchdog = Watchdog(engine, node_did, home)

    @contextmanager
    def hold_lock(self) -> Iterator[None]:
        """Keep the node's other threads and processes from the table and the watchdog."""
        with hold_file_lock(self._lock):
            try:
                with self._engine.translate_errors("the engine"):
                    yield
            except ExecutorError as error:
                if error.cause is Cause.ENGINE_UNREACHABLE:
                    raise
                detail = f"the firewall cannot be loaded: {error.detail}"
                raise error.with_detail(detail) from error

    def may_contain(self, names: Collection[str]) -> bool:
        """Say whether one of these networks may be in the table. The call waits for nobody."""
        loaded = self._files.read_table_state()
        return loaded is not None and (not loaded.shift or bool(loaded.networks.keys() & names))

    def is_enforcing(self, names: Collection[str], egress: Egress) -> bool:
        """Say whether the table gives these networks this egress. The caller has the turn."""
        loaded = self._files.read_table_state()
        if loaded is None or not loaded.shift or loaded.shift != self.watchdog.read_run_id():
            return False
        for name in names:
            with suppress(NotFound):  # the start finds that out, makes it again, and asks again
                network = inspect_network_by_name(self._engine.client(), name)
                needed = egress.guarded or name in loaded.networks
                if needed and loaded.networks.get(name) != _digest(network["Id"], egress):
                    return False
        return True

    def compute_desired_bridges(self) -> dict[str, rules.GuardedBridge]:
        """Return the networks that belong into the table, by their names."""
        networks = self._engine.client().networks(filters={"label": [f"{LABEL}.node={self._node_did}"]})
        holders, desired = self._networks.get_deployments_by_label(), {}
        for network in networks:
            labels, name = network.get("Labels") or {}, network["Name"]
            label = labels.get(f"{LABEL}.deployment", "")
            # A deployment may have further networks, in which only the node's own containers are.
            of_workloads = label and (NETWORK in labels or name == self._networks.format_name(label))
            policy = self._files.find_policy(holders.get(label, label)) if of_workloads else None
            gateway = bridges.get_latched_gateway(network)
            born_guarded = bool(gateway) or FIREWALL_TEST_LABEL in labels or is_guarded(label)
            egress = (policy.egress if born_guarded else policy.effective_egress) if policy else Egress()
            if policy is None and born_guarded:
                egress = DEFAULT_GUARDED_EGRESS
            if (born_guarded or egress.guarded) and (
                interface := bridges.fetch_bridge_interface(self._engine, network)
            ):
                desired[name] = rules.GuardedBridge(
                    network["Id"], interface, egress, gateway, FIREWALL_TEST_LABEL in labels
                )
        return desired

    def load(self, *, anew: bool = False) -> None:
        """Make the table what it should be, and then open the latches. The caller has the turn."""
        try:
            self._load(anew=anew)
        except ExecutorError as error:
            if not error.transient or error.cause is Cause.ENGINE_UNREACHABLE:
                raise
            self._load(anew=True)  # with a new watchdog

    def _load(self, *, anew: bool) -> None:
        wanted, loaded = self.compute_desired_bridges(), self._files.read_table_state()
        if not wanted:
            if loaded is not None:
                self.watchdog.tear_down()
                self._files.record_table_state(None)
            return
        if loaded is None:
            self._mark_unknown()  # whoever comes after a killed worker finds that there is something to remove
        run_id = self.watchdog.ensure_running()
        listings = self.watchdog.read_network_listings()
        host_addresses, guarded = self._collect_host_addresses(listings), list(wanted.values())
        render = partial(
            rules.render_firewall_ruleset,
            self._node_did,
            guarded,
            host_addresses,
            gateway_resolves=self._engine.traits.podman,
        )
        rulesets = [render(), render(rejects=False), render(has_inet_fib=False)]
        networks = {name: _digest(bridge.network_id, bridge.egress) for name, bridge in wanted.items()}
        now = LoadedTable(run_id, _digest(rulesets[0]), networks)
        if changes := anew or loaded is None or (loaded.shift, loaded.digest) != (run_id, now.digest):
            self._mark_unknown()
            self.watchdog.load(rulesets)
        self.watchdog.unlatch(rules.list_latched_bridges(guarded, listings))
        if changes or now != loaded:
            with suppress(ExecutorError):  # on a full disk each start loads the table
                self._files.record_table_state(now)

    def _mark_unknown(self) -> None:
        with suppress(OSError):
            self._files.mark_table_unknown()

    def _collect_host_addresses(self, listings: str) -> rules.HostAddresses:
        """Add what the site sees. A rootless engine does not see the machine, and a container's resolv.conf ages."""
        if not self._engine.is_local:
            return rules.parse_host_addresses(listings)
        for file in RESOLVERS:
            with suppress(OSError, ValueError):
                listings += f"\n{file.read_text()}"
        return rules.parse_host_addresses(listings, list_interface_subnets())
