"""The bid request: made from an ensemble, written for other sites, read from them, and matched to a location."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypedDict
from uuid import UUID

from capabilities.rules.refusal import Reason, Refusal
from deployments.ensemble.graph import has_early_start_condition, map_cross_node_dependencies
from deployments.ensemble.model import (
    EGRESS,
    IMAGE,
    KEEP,
    LIMIT,
    PUBLIC_EGRESS,
    AllocationSpec,
    Ensemble,
    NodeSpec,
    ResourceSpec,
)
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.ensemble.unsupported_fields import UNSUPPORTED_VOLUME_TYPES, list_unsupported_volumes
from deployments.ensemble.workload.model import CONTAINER_OPTIONS, WORKLOAD_FEATURES
from deployments.ensemble.workload.virtual_machine import KVM, UEFI
from deployments.rules.confinement import list_needed_allowances
from deployments.rules.cuda import (
    find_declared_cuda,
    find_max_compute_capability,
    find_min_compute_capability,
)
from deployments.rules.demand import compute_max_duration_s
from deployments.rules.images import FETCH
from deployments.scripts.frameworks import Framework
from node.allowances.rules import UNNAMED, WITH_PATH, parse_allowance_name
from node.machines.rules.engines import LINKS, SUBPATHS
from node.machines.rules.gpus import NVIDIA, parse_version
from node.machines.rules.resources import Resources, sum_resource_amounts
from node.machines.rules.succession import ANYBODY, Claimant
from node.profile.rules.location import normalize_continent
from node.profile.rules.money import InvalidSettingError, Money

NODES_MAX = 1_000
PARTS_MAX = 10_000
ALLOWANCES_MAX = 20
PREDECESSORS_MAX = 100
CONTRACTS_MAX = 100
PRIVILEGED = "privileged"
MAX_RUNTIME = "MaxRuntime"
PORT_ADDRESS, PORT_PROTOCOLS = "port_address", "port_protocols"
ON_UNHEALTHY = "on_unhealthy"
# The check of the image, and how often an allocation that starts is checked.
HEALTHCHECK_OPTIONS = "healthcheck_options"
RESOURCE_LIMITS = "resource_limits"
BUNDLES = "bundles"
SECRETS, KEYS = "secrets", "keys"
BUILD_SECRETS = "build_secrets"
RESULTS, KEEP_CHANGES, SUPERSEDED = "results", "keep_changes", "superseded"
DOWNLOADS = "downloads"
STANDBY = "standby"
WAIT_FOR = "wait_for"
# The allocations expect to find each other by name on several machines.
PRIVATE_NETWORK = "private_network"
GROUP = "group"
# `subpath` and `nocopy`, owners of files, and a read-only volume that begins with a bundle.
MOUNT_OPTIONS = "mount_options"
DATASETS, FETCH_IMAGE, EGRESS_INTERNET = "datasets", "fetch_image", "egress_internet"
GPU_MINIMUMS = "gpu_minimums"
CHECKPOINT = "checkpoint"
# A release without one of these features would silently ignore it. So a bid request names those that it needs as
# allowances. No owner can allow an unknown one, and such a site declines.
FEATURES: Final = WORKLOAD_FEATURES | {
    *(
        PORT_ADDRESS,
        PORT_PROTOCOLS,
        ON_UNHEALTHY,
        HEALTHCHECK_OPTIONS,
        RESOURCE_LIMITS,
        BUNDLES,
        SECRETS,
        KEYS,
    ),
    *(RESULTS, DOWNLOADS, BUILD_SECRETS, STANDBY, WAIT_FOR, MOUNT_OPTIONS, EGRESS, PRIVATE_NETWORK, GROUP),
    *(DATASETS, FETCH_IMAGE, EGRESS_INTERNET, GPU_MINIMUMS, CHECKPOINT, KEEP_CHANGES, SUPERSEDED),
}

PLACE_PARTS: Final = ("continent", "country", "city")


def explain_unknown_feature(reason: Mapping[str, object], machine: str) -> Mapping[str, object]:
    """Return a site's reason for declining, in other words if it has taken a feature for an allowance."""
    kind, _, feature = str(reason.get("check", "")).partition(".")
    if kind != "confinement" or feature not in FEATURES:
        return reason
    return {
        "check": "feature",
        "path": reason.get("path", ""),
        "message": f"the release of {machine} lacks the feature {feature}",
        "needed": feature,
        "hint": f"ask the owner of {machine} to upgrade it",
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestedNode:
    """One ensemble node of a bid request.

    `parts`: the resources of each allocation.
    `executors`: each with the path in the ensemble that asks for it.
    `dynamic_ports`: the number of ports whose number does not matter.
    `allowances`: what the node's owner must have allowed, each with the path that asks for it.
    `unmounted`: types of volumes that no node mounts, each with its path.
    `platforms`: platforms of images, and `kvm` and `uefi` for guests that need them, each with its path.
    `abilities`: what not every container engine can do (`node.machines.rules.engines`), each with its path.
    `features`: those of `FEATURES` that it uses.
    `volume_reason`: what other nodes answer, if its volumes have chosen `peer` and not the ensemble.
    `restores`: it has `failure_recovery: restore`. `unfit`: why nodes cannot run it, by their peer ids.
    `frameworks`: those of each allocation whose versions are fixed. The site that asks compares them with the bids.
    `contracts`: the DIDs of the ensemble's contracts, by their names.

    The message lists `features` and `unmounted` among the allowances. No owner has allowed them, so a release
    refuses the features that it does not know. Host paths are not in the message: the provider checks them at the
    commit.
    """

    name: str
    parts: tuple[Resources, ...]
    executors: tuple[tuple[str, str], ...] = ()
    static_ports: tuple[int, ...] = ()
    dynamic_ports: int = 0
    location: Mapping[str, Any] = field(default_factory=dict)
    peer: str = ""
    privileged: bool = False
    allowances: tuple[tuple[str, str], ...] = ()
    unmounted: tuple[tuple[str, str], ...] = ()
    features: frozenset[str] = frozenset()
    platforms: tuple[tuple[str, str], ...] = ()
    abilities: tuple[tuple[str, str], ...] = ()
    volume_reason: Reason | None = None
    restores: bool = False
    unfit: Mapping[str, Reason] = field(default_factory=dict)
    frameworks: tuple[Sequence[Framework], ...] = ()
    contracts: Mapping[str, str] = field(default_factory=dict)

    def document(self) -> dict[str, Any]:
        """Return the original's BidRequestV1, with further members, such as `Parts`, `Peer` and `Allowances`."""
        further = {
            "Allowances": self._allowance_names(),
            "Platforms": sorted({name for name, _ in self.platforms}),
            "Abilities": sorted({name for name, _ in self.abilities}),
        }
        return {
            "NodeID": self.name,
            "Executors": sorted({name for name, _ in self.executors}),
            "Resources": sum_resource_amounts(self.parts).document(),
            "Location": dict(self.location),
            "PublicPorts": {"Static": list(self.static_ports), "Dynamic": self.dynamic_ports},
            "GeneralRequirements": {"PrivilegedDocker": self.privileged},
            "Contracts": {name: {"did": did} for name, did in self.contracts.items()},
            "Parts": [part.document() for part in self.parts],
            "Peer": self.peer,
        } | {member: names for member, names in further.items() if names}

    def _allowance_names(self) -> list[str]:
        return sorted(
            {parse_allowance_name(item) for item, _ in (*self.allowances, *self.unmounted)} | self.features
        )

    @classmethod
    def parse(cls, body: Mapping[str, Any]) -> RequestedNode:
        """Return the ensemble node of a BidRequestV1; raise ValueError, TypeError, AttributeError or KeyError."""
        name = str(body["NodeID"])[:255]
        privileged = bool((body.get("GeneralRequirements") or {}).get("PrivilegedDocker"))
        allowances = frozenset({str(item)[:40] for item in (body.get("Allowances") or ())[:ALLOWANCES_MAX]})
        ports = body.get("PublicPorts") or {}
        parts = body.get("Parts") or [body["Resources"]]
        if len(parts) > PARTS_MAX:
            raise ValueError(f"{len(parts)} parts of one node, at most {PARTS_MAX}")
        return cls(
            name=name,
            parts=tuple(Resources.parse(part) for part in parts),
            executors=tuple((str(item), f"nodes.{name}") for item in body.get("Executors") or ()),
            static_ports=tuple(int(port) for port in ports.get("Static") or ()),
            dynamic_ports=int(ports.get("Dynamic") or 0),
            location=dict(body.get("Location") or {}),
            peer=str(body.get("Peer") or ""),
            privileged=privileged,
            allowances=tuple(
                (f"{item}{UNNAMED}" if item in WITH_PATH else item, f"nodes.{name}")
                for item in sorted(
                    (allowances | ({PRIVILEGED} if privileged else set()))
                    - UNSUPPORTED_VOLUME_TYPES.keys()
                    - FEATURES
                )
            ),
            contracts=_parse_contracts(body),
            features=allowances & FEATURES,
            platforms=tuple(
                (str(item)[:40], f"nodes.{name}") for item in (body.get("Platforms") or ())[:ALLOWANCES_MAX]
            ),
            abilities=tuple(
                (str(item)[:40], f"nodes.{name}") for item in (body.get("Abilities") or ())[:ALLOWANCES_MAX]
            ),
            unmounted=tuple(
                (item, f"nodes.{name}") for item in sorted(allowances & UNSUPPORTED_VOLUME_TYPES.keys())
            ),
        )


class OutdatedThere(TypedDict):
    """The field `Outdated` of a bid request: the instances as `NAME~ROUND`, and whether the update goes back."""

    Instances: list[str]
    Back: bool


@dataclass(frozen=True, slots=True)
class RequestedEnsemble:
    """The content of a bid request. `price` is the offered price per hour, None if there is none.

    `lasts_s`: the seconds after which everything has ended, None if nobody knows. Only who ends soon enough may start
    before the deployments that wait in a provider's queue. `claimant`: for whom this site's nodes seek room; it is not
    part of the message. Nor are `kept_ports`: the node, ensemble node and port for each that its instances keep.
    `outdated` has the member `Outdated` for each other site with instances that give way.
    `beside_others`: the ensemble has further nodes, which have their places; it is not part of the message either.
    Nor is `site`, the DID of the only site that may bid.
    """

    nodes: tuple[RequestedNode, ...]
    excluded: frozenset[str] = frozenset()
    price: Money | None = None
    lasts_s: float | None = None
    claimant: Claimant = ANYBODY
    kept_ports: frozenset[tuple[UUID, str, int]] = frozenset()
    outdated: Mapping[str, OutdatedThere] = field(default_factory=dict)
    beside_others: bool = field(default=False, compare=False)
    site: str = ""

    @classmethod
    def from_ensemble(cls, ensemble: Ensemble, names: Sequence[str] | None = None) -> RequestedEnsemble:
        """Return the request for all nodes of an ensemble, or only for the nodes with these names."""
        nodes = ensemble.nodes if names is None else {name: ensemble.nodes[name] for name in names}
        spans_machines = len(ensemble.nodes) > 1 and (
            ensemble.spread_evenly or map_cross_node_dependencies(ensemble)
        )
        common_features = frozenset({PRIVATE_NETWORK} if spans_machines else ()) | (
            {EGRESS} if ensemble.egress else set()
        )
        common_features |= {EGRESS_INTERNET} if ensemble.egress == PUBLIC_EGRESS else set()
        return cls(
            tuple(
                _build_requested_node(name, spec, ensemble, common_features) for name, spec in nodes.items()
            ),
            frozenset(ensemble.exclude_peers),
            parse_offered_price(ensemble.metadata),
            compute_max_duration_s(ensemble),
            beside_others=len(nodes) < len(ensemble.nodes),
            site=ensemble.site,
        )

    def with_required_feature(self, feature: str) -> RequestedEnsemble:
        """Return the request that only sites with this one of `FEATURES` bid for."""
        nodes = (replace(node, features=node.features | {feature}) for node in self.nodes)
        return replace(self, nodes=tuple(nodes))

    def avoid_machines(self, reasons: Mapping[str, Reason]) -> RequestedEnsemble:
        """Return the request without the machines that have these peer ids, and with the reason for each."""
        nodes = (replace(node, unfit={**node.unfit, **reasons}) for node in self.nodes)
        return replace(self, nodes=tuple(nodes), excluded=self.excluded.union(reasons))

    def for_standby(self, taken_peer_ids: Iterable[str]) -> RequestedEnsemble:
        """Return the request for a standby, which goes to any node but those with these peer ids."""
        nodes = (replace(node, peer="", features=node.features | {STANDBY}) for node in self.nodes)
        return replace(self, nodes=tuple(nodes), excluded=self.excluded.union(taken_peer_ids))

    @property
    def contracts(self) -> frozenset[str]:
        """The DIDs of the contracts that the ensemble names. All its nodes have the same."""
        return frozenset(did for node in self.nodes[:1] for did in node.contracts.values())

    def document(self, ensemble_id: str, nonce: int) -> dict[str, Any]:
        """Return the original's EnsembleBidRequest, with the further members `Price` and `MaxRuntime` (in ns).

        `MaxRuntime` is in each `V1`.
        """
        limit = {} if self.lasts_s is None else {MAX_RUNTIME: int(self.lasts_s * 1e9)}
        return {
            "ID": ensemble_id,
            "Nonce": nonce,
            "Request": [{"V1": node.document() | limit} for node in self.nodes],
            "PeerExclusion": sorted(self.excluded),
        } | ({"Price": str(self.price)} if self.price else {})

    @classmethod
    def parse(cls, body: Mapping[str, Any]) -> RequestedEnsemble:
        """Read an EnsembleBidRequest; raise Refusal `invalid_bid_request`, which names the wrong entry."""
        entries = body.get("Request")
        if not isinstance(entries, list) or not 0 < len(entries) <= NODES_MAX:
            raise _build_invalid_refusal(
                "Request", f"must be a list of 1 to {NODES_MAX} objects with a field V1"
            )
        nodes: list[RequestedNode] = []
        parts = 0
        for number, entry in enumerate(entries):
            try:
                nodes.append(RequestedNode.parse(entry["V1"]))
                parts += len(nodes[-1].parts)
                if parts > PARTS_MAX:
                    raise ValueError(f"more than {PARTS_MAX} parts of all nodes together")
            except (ValueError, TypeError, AttributeError, KeyError, ArithmeticError) as error:
                raise _build_invalid_refusal(
                    f"Request[{number}].V1", f"{type(error).__name__}: {error}"[:200]
                ) from None
        if len({node.name for node in nodes}) < len(nodes):
            raise _build_invalid_refusal("Request", "two entries have the same NodeID")
        excluded = body.get("PeerExclusion") or ()
        return cls(
            tuple(nodes),
            frozenset(map(str, excluded)),
            parse_offered_price({"price": str(body.get("Price") or "")}),
            parse_max_runtime_s(body),
        )

    def for_node(self, node_id: UUID) -> RequestedEnsemble:
        """Return the request for one node, without the named ports that new instances would share with others there."""
        if not self.kept_ports:
            return self

        def drop_kept_ports(requested_node: RequestedNode) -> RequestedNode:
            ports = (
                port
                for port in requested_node.static_ports
                if (node_id, requested_node.name, port) not in self.kept_ports
            )
            return replace(requested_node, static_ports=tuple(ports))

        return replace(self, nodes=tuple(map(drop_kept_ports, self.nodes)))

    def restrict_to_nodes(self, names: frozenset[str]) -> RequestedEnsemble:
        """Return the request for only the nodes with these names."""
        return replace(self, nodes=tuple(node for node in self.nodes if node.name in names))


def _parse_contracts(body: Mapping[str, Any]) -> dict[str, str]:
    named = list((body.get("Contracts") or {}).items())[:CONTRACTS_MAX]
    return {name: str(contract["did"]).replace("\x00", "")[:160] for name, contract in named}


def parse_contract_dids(body: Mapping[str, Any]) -> frozenset[str]:
    """Return the DIDs of the contracts in a bid request of this site."""
    return frozenset(did for item in body["Request"][:1] for did in _parse_contracts(item["V1"]).values())


def parse_max_runtime_s(body: Mapping[str, Any]) -> float | None:
    """Return the seconds after which everything in a bid request has ended; None if it does not say so."""
    limits = [item["V1"].get(MAX_RUNTIME) for item in body["Request"]]
    limits_s = [limit / 1e9 for limit in limits if isinstance(limit, int) and limit > 0]
    return max(limits_s) if len(limits_s) == len(limits) else None


def _build_invalid_refusal(path: str, message: str) -> Refusal:
    reason = Reason("bid_request", message, path)
    return Refusal("invalid_bid_request", f"{path}: {message}", status=400, reasons=(reason,))


def to_ledger_resources(spec: ResourceSpec) -> Resources:
    """Return the resources that one allocation needs, in the units of the ledger."""
    return Resources.parse(spec.document())


def derive_bid_resources(spec: AllocationSpec) -> Resources:
    """Return an allocation's resources with the CUDA in its image's tag, so that no machine pulls the image in vain.

    This is only an early form of the check at the start, so a site may ignore it.
    """
    resources = to_ledger_resources(spec.resources)
    image, environment = spec.workload.image, spec.workload.environment
    declared = resources.gpus and find_declared_cuda(image, environment)
    if not declared or any(gpu.vendor not in ("", NVIDIA) for gpu in resources.gpus):
        return resources
    gpus = (
        replace(
            gpu,
            min_cuda=gpu.min_cuda or str(declared[0]),
            min_compute_capability=max(
                gpu.min_compute_capability, find_min_compute_capability(image, environment), key=parse_version
            ),
            max_compute_capability=find_max_compute_capability(image, environment),
        )
        for gpu in resources.gpus
    )
    return replace(resources, gpus=tuple(gpus))


def sum_node_resources(spec: NodeSpec, ensemble: Ensemble) -> Resources:
    """Return the resources that all allocations of an ensemble node need together."""
    return sum_resource_amounts(
        [to_ledger_resources(ensemble.allocations[name].resources) for name in spec.allocations]
    )


def list_static_ports(spec: NodeSpec, allocation: str) -> tuple[int, ...]:
    """Return the public ports that an allocation names and holds.

    A port counts once, even with two protocols or addresses. If several allocations share its number, the first one
    holds it.
    """
    named = dict.fromkeys(port.public for port in spec.ports_by_allocation.get(allocation, ()))
    return tuple(port for port in named if spec.port_holders.get(port) == allocation)


def _iter_features(spec: NodeSpec, allocations: Iterable[AllocationSpec]) -> Iterator[str]:
    if any(port.address for port in spec.ports):
        yield PORT_ADDRESS
    if len([port for port in spec.ports if port.public]) > len({port.public for port in spec.ports} - {0}):
        yield PORT_PROTOCOLS
    specs = {allocation.name: allocation for allocation in allocations}
    for allocation in specs.values():
        yield from allocation.workload.required_features
        if has_early_start_condition(allocation, specs):
            yield WAIT_FOR
        if not allocation.in_ensemble_network:
            yield CONTAINER_OPTIONS
        if allocation.workload.bundles:
            yield BUNDLES
        if allocation.workload.datasets:
            yield DATASETS
        if allocation.workload.image == FETCH:
            yield FETCH_IMAGE
        if allocation.workload.downloads:
            yield DOWNLOADS
        if allocation.workload.build_secrets:
            yield BUILD_SECRETS
        if list_allocation_secrets(allocation):
            yield SECRETS
        if allocation.group:
            yield GROUP
        if allocation.keys:
            yield KEYS
        if any(gpu.has_minimums for gpu in allocation.resources.gpus):
            yield GPU_MINIMUMS
        if allocation.results:
            yield RESULTS
        if allocation.keep_changes:
            yield KEEP_CHANGES
        if allocation.superseded:
            yield SUPERSEDED
        if any(LIMIT in details for details in allocation.resources.without_free_disk().details.values()):
            yield RESOURCE_LIMITS
        if allocation.healthcheck is not None and allocation.healthcheck.on_unhealthy == KEEP:
            yield ON_UNHEALTHY
        if allocation.needs_mount_options:
            yield MOUNT_OPTIONS
        if any(volume.create for volume in allocation.volumes):
            yield CONTAINER_OPTIONS
        if allocation.healthcheck is not None and (
            allocation.healthcheck.type == IMAGE or allocation.healthcheck.start_interval_ns
        ):
            yield HEALTHCHECK_OPTIONS


def _iter_engine_abilities(allocation: AllocationSpec) -> Iterator[tuple[str, str]]:
    if allocation.workload.links:
        yield LINKS, f"allocations.{allocation.name}.execution.{LINKS}"
    for index, volume in enumerate(allocation.volumes):
        if volume.subpath:
            yield SUBPATHS, f"allocations.{allocation.name}.volume[{index}].subpath"


def parse_offered_price(metadata: Mapping[str, str]) -> Money | None:
    """Return the offered price per hour (`price`, such as `0.50 EUR`); None if it is missing or invalid."""
    try:
        return Money.parse(str(metadata.get("price", "")))
    except InvalidSettingError:
        return None


def _build_requested_node(
    name: str, spec: NodeSpec, ensemble: Ensemble, common: frozenset[str]
) -> RequestedNode:
    allocations = {item: ensemble.allocations[item] for item in spec.allocations}
    return RequestedNode(
        name=name,
        parts=tuple(map(derive_bid_resources, allocations.values())),
        executors=tuple((item.executor, f"allocations.{key}.executor") for key, item in allocations.items()),
        static_ports=tuple(port for item in spec.allocations for port in list_static_ports(spec, item)),
        dynamic_ports=sum(1 for port in spec.ports if not port.public),
        location=spec.document().get("location", {}),
        peer=spec.peer,
        privileged=any(item.workload.privileged for item in allocations.values()),
        allowances=list_needed_allowances(
            {"allocations": {key: item.document() for key, item in allocations.items()}}
        ),
        unmounted=tuple(
            (kind, path) for item in allocations.values() for _, kind, path in list_unsupported_volumes(item)
        ),
        restores=spec.restores,
        contracts={key: contract.did for key, contract in ensemble.contracts.items()},
        platforms=tuple(
            (item.workload.platform, f"allocations.{key}.execution.platform")
            for key, item in allocations.items()
            if item.workload.platform
        )
        + tuple(
            (need, f"allocations.{key}.execution.{need}")
            for key, item in allocations.items()
            for need, is_required in ((KVM, item.workload.kvm), (UEFI, item.workload.uefi))
            if item.abilities.boots_guest and is_required
        ),
        abilities=tuple(ability for item in allocations.values() for ability in _iter_engine_abilities(item)),
        features=common.union(_iter_features(spec, allocations.values())),
    )


def is_at_location(place: Mapping[str, str], rule: Mapping[str, object]) -> bool:
    """Say whether a place is known to have all that a rule names."""
    return all(
        place.get(key, "").lower() == _normalize_part(key, value).lower()
        for key, value in rule.items()
        if value
    )


def may_be_rejected(place: Mapping[str, str], rules: Iterable[Mapping[str, object]]) -> bool:
    """Say whether one of the rules names the place, or would if more were known about it."""
    unknown = {part for part in PLACE_PARTS if not place.get(part)}
    return any(
        is_at_location(place, {key: value for key, value in rule.items() if key not in unknown})
        for rule in rules
    )


def _normalize_part(key: str, value: object) -> str:
    return normalize_continent(str(value)) if key == "continent" else str(value)
