"""The size of a compose template: what its services reserve together where the file states no amount."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from decimal import ROUND_DOWN, Decimal
from typing import Final

from deployments.app_templates.rules import RESOURCES, Kind, TemplateField
from deployments.compose.service import ComposeService
from deployments.ensemble.text import tree


@dataclass(frozen=True, slots=True, kw_only=True)
class Resource:
    """One amount of a size, in cores or GiB.

    `name` is that of the field and of the attribute of `Sizing`, and `part` that in `Sizing.assumed`. `compose_paths`
    are the places where a service can state the amount itself.
    """

    name: str
    part: str
    label: str
    service_default: float
    service_minimum: float
    default_maximum: float
    maximum: float
    compose_paths: tuple[str, ...] = ()


# With `default_maximum`, an app of many services still fits a small machine. A reservation is no limit.
_RESOURCES: Final = (
    Resource(
        name="cores",
        part="cpu",
        label="Cores",
        service_default=0.25,
        service_minimum=0.05,
        default_maximum=1,
        maximum=1024,
        compose_paths=(
            "cpus",
            "cpu_count",
            "cpu_quota",
            "deploy.resources.limits.cpus",
            "deploy.resources.reservations.cpus",
        ),
    ),
    Resource(
        name="ram",
        part="ram",
        label="Memory in GiB",
        service_default=0.5,
        service_minimum=0.0625,
        default_maximum=3,
        maximum=65_536,
        compose_paths=(
            "mem_limit",
            "mem_reservation",
            "deploy.resources.limits.memory",
            "deploy.resources.reservations.memory",
        ),
    ),
    Resource(
        name="disk",
        part="disk",
        label="Disk in GiB",
        service_default=1,
        service_minimum=0,
        default_maximum=1,
        maximum=1_048_576,
    ),
)


def iter_size_fields(services: Collection[tree.Mapping]) -> Iterator[TemplateField]:
    """Yield a field for each amount that some service leaves open."""
    for resource in _RESOURCES:
        count = sum(
            not any(_has_path(service, path) for path in resource.compose_paths) for service in services
        )
        if not count:
            continue
        default = min(count * resource.service_default, resource.default_maximum)
        yield TemplateField(
            name=resource.name,
            label=resource.label,
            kind=Kind.NUMBER,
            category=RESOURCES,
            default=f"{max(default, count * resource.service_minimum):g}",
            min=resource.service_minimum,
            max=resource.maximum,
            description="Reserved for the whole app."
            if count == len(services)
            else "Beside what its file reserves.",
        )


def _has_path(node: tree.Tree | None, path: str) -> bool:
    for key in path.split("."):
        node = node.items.get(key) if isinstance(node, tree.Mapping) else None
    return node is not None


def distribute_size(services: Sequence[ComposeService], totals: Mapping[str, str]) -> None:
    """Divide each total evenly among the replicas that state no such amount. Their limits stay."""
    for resource in _RESOURCES:
        unsized = [service for service in services if resource.part in service.sizing.assumed]
        replicas = sum(service.replicas for service in unsized)
        if resource.name not in totals or not replicas:
            continue
        share = max(Decimal(totals[resource.name]) / replicas, Decimal(str(resource.service_minimum)))
        for service in unsized:
            setattr(service.sizing, resource.name, _format_share(resource, share))
            service.sizing.assumed.remove(resource.part)


def _format_share(resource: Resource, share: Decimal) -> str:
    # Round down, so that the shares fit wherever their total does.
    if resource.part == "cpu":
        return f"{share.quantize(Decimal('0.01'), ROUND_DOWN).normalize():f}"
    return f"{int(share * 1024)}MiB"
