"""Which instance answers to which names on a node, and where the fronts of its services lead."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from deployments.ensemble.model import HOST_NETWORK, AllocationSpec
from deployments.rules.ports import PortBinding


@dataclass(frozen=True, slots=True)
class Naming:
    """The names that an instance has itself. All that have the same `key` pass them on to each other."""

    key: str
    names: tuple[str, ...]
    fronted: bool = False
    of_front: tuple[str, ...] = ()


def naming_of(spec: AllocationSpec, dns_name: str) -> Naming | None:
    """Return the names of an allocation; None if it has no address in the ensemble's network."""
    params = spec.execution.params
    if not spec.in_ensemble_network or HOST_NETWORK in (params.get("network_mode"), params.get("network")):
        return None
    given = tuple(map(str, params.get("network_aliases") or ()))
    if not spec.fronted:
        return Naming(spec.name, (dns_name, *given))
    common = tuple(filter(None, (spec.copy_of, *given)))
    if spec.name == spec.service or dns_name in common:
        return Naming("", (), fronted=True, of_front=(dns_name, *common))
    return Naming(spec.name, (dns_name,), fronted=True, of_front=common)


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """An instance on the node that has been asked to start, and has not ended."""

    id: str
    service: str
    naming: Naming
    ports: tuple[PortBinding, ...] = ()
    current: bool = True
    leaving: bool = False
    running: bool = True
    ready: bool = True  # it is up, and not unhealthy


@dataclass(frozen=True, slots=True)
class Front:
    """The names and public ports of a service, and the instances to which they lead."""

    service: str
    names: tuple[str, ...]
    ports: tuple[PortBinding, ...]
    targets: tuple[str, ...]

    @property
    def id(self) -> str:
        """Its name among the ids of instances."""
        return f"front of {self.service}"


@dataclass(frozen=True, slots=True)
class Layout:
    """The wanted layout of a deployment on a node: the `names` by the ids of the instances that answer to them."""

    names: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    fronts: tuple[Front, ...] = ()
    live: frozenset[str] = frozenset()


def layout_of(members: Sequence[Member]) -> Layout:
    """Return the layout for the instances of one deployment, which come from the oldest to the newest.

    An instance gets its names when it is ready, or when no other one of its service could answer.
    """
    services: dict[str, list[Member]] = {}
    for one in members:
        services.setdefault(one.service, []).append(one)
    names = {
        one.id: one.naming.names
        for kin in services.values()
        for one in kin
        if one.running and not one.leaving
        if one.ready or all(other.leaving for other in kin if other is not one)
    }
    fronts = (
        _front(service, kin) for service, kin in services.items() if any(one.naming.fronted for one in kin)
    )
    return Layout(names, tuple(fronts), frozenset(one.id for one in members))


def _front(service: str, kin: Sequence[Member]) -> Front:
    fronted = [one for one in kin if one.naming.fronted]
    shaping = [one for one in fronted if one.current and not one.leaving] or fronted
    ports = {(port.public, port.protocol, port.address): port for one in shaping for port in one.ports}
    names = sorted({name for one in shaping for name in one.naming.of_front})
    return Front(service, tuple(names), tuple(ports[key] for key in sorted(ports)), _targets(kin))


def _targets(kin: Iterable[Member]) -> tuple[str, ...]:
    """Return the current instances that are ready. Without any, the next best are better than a refusal."""
    ranks = {one.id: (not one.ready, one.leaving, not one.current) for one in kin if one.running}
    best = min(ranks.values(), default=None)
    return tuple(key for key, rank in ranks.items() if rank == best)
