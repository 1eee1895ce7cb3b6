"""Read the networks that a compose file declares."""

from deployments.compose import compose_fields
from deployments.compose.notes import ComposeSection
from deployments.ensemble.text.tree import Mapping
from deployments.ensemble.workload.networks import (
    DEFAULT,
    DEFAULT_NETWORK,
    Network,
    NetworkAddressError,
    validate_network_addresses,
)
from deployments.ensemble.workload.virtual_machine import NAME

ONLY_IPV4 = "the networks of a deployment have only IPv4 addresses"
_APART = "no container outside the deployment joins its networks"
_UNSUPPORTED_REASONS = {
    "name": f"the machine names the network: {_APART}",
    "labels": "the machine's networks have only its own labels",
    "driver_opts": "the network is a bridge with the engine's usual settings",
}
_IPAM = frozenset({"driver", "config", "options"})
_POOL = frozenset({"subnet", "ip_range", "gateway", "aux_addresses"})
_ENGINES_OWN = "the engine's own driver keeps the addresses"


def read_declared_networks(top: ComposeSection) -> dict[str, Network]:
    """Return the networks by their names in the file, and note the members that are not carried over."""
    networks = {DEFAULT: DEFAULT_NETWORK}
    if (section := top.read_section("networks")) is None:
        return networks
    for name in section.node.items:
        if not NAME.fullmatch(name):
            message, hint = (
                f"{name[:60]!r} is no name of a network",
                "up to 128 letters, digits, _, - and dots",
            )
            top.notes.record_error(section.format_path(name), section.locate_key(name), message, hint)
        settings = section.read_section(name)
        networks[name] = Network(name) if settings is None else _read_network(name, settings)
    return networks


def _read_network(name: str, settings: ComposeSection) -> Network:
    if isinstance(settings.take("external"), Mapping) or settings.read_flag("external"):
        settings.record_difference("external", f"a network of the deployment takes its place: {_APART}")
        settings.take("name")  # it only says which network is meant
    if settings.read_text("driver") not in ("", "bridge"):
        settings.record_difference("driver", "network drivers: a bridge takes its place")
    if settings.read_flag("attachable"):
        settings.record_difference("attachable", _APART)
    if settings.read_flag("enable_ipv6"):
        settings.record_difference("enable_ipv6", ONLY_IPV4)
    if settings.read_text("enable_ipv4") and not settings.read_flag("enable_ipv4"):
        settings.record_difference("enable_ipv4", ONLY_IPV4)
    ipam = settings.read_section("ipam")
    network = Network(name, settings.read_flag("internal"), **(_read_ipam(ipam) if ipam else {}))
    settings.report_unread_fields(reasons=_UNSUPPORTED_REASONS, known_fields=compose_fields.NETWORK)
    return network


def _read_ipam(ipam: ComposeSection) -> dict[str, str]:
    """Return the first IPv4 subnet of a network with its range and its gateway."""
    if ipam.read_text("driver") not in ("", "default"):
        ipam.record_difference("driver", _ENGINES_OWN)
    addresses: dict[str, str] = {}
    for path, row in ipam.read_list("config"):
        if not isinstance(row, Mapping):
            ipam.notes.record_error(
                path, row.mark, "an entry of `config` is a map", "write `- subnet: 172.28.0.0/24`"
            )
            continue
        pool = ComposeSection(ipam.notes, path, row)
        pool_fields = {
            key: text for key in ("subnet", "ip_range", "gateway") if (text := pool.read_text(key))
        }
        if ":" in pool_fields.get("subnet", ""):
            pool.record_difference("subnet", ONLY_IPV4)
        elif pool_fields and addresses:
            ipam.notes.record_difference(
                path, row.mark, f"a network has one subnet, which is {addresses['subnet']}"
            )
        elif pool_fields:
            try:
                addresses = validate_network_addresses(pool_fields)
            except NetworkAddressError as error:
                ipam.notes.record_error(
                    pool.format_path(error.key), pool.locate_key(error.key), str(error), error.hint
                )
        pool.report_unread_fields(
            reasons={"aux_addresses": "a container may get these addresses: set `ip_range`"},
            known_fields=_POOL,
        )
    ipam.report_unread_fields(reasons={"options": _ENGINES_OWN}, known_fields=_IPAM)
    return addresses
