"""The machines of the pool, as the Python API returns them."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, cast

from dmsweb.client import answers
from dmsweb.client.session import SiteSession, add_site_field, get_site_field
from node.pages.rules.states import get_state_label

LARGEST_MACHINE_FIELDS: Final = ("CenticoresMost", "MemoryMostBytes")


@dataclass(frozen=True, slots=True)
class GpuGroup:
    """The GPUs of one model in a machine. `memory_bytes` is that of each."""

    model: str
    memory_bytes: int
    free: int
    offered: int


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine of your site, or a `lent` one. An amount is None if the machine does not report it.

    `price` is a text for people, and empty if there is no charge.
    """

    name: str
    site: str
    lent: bool
    state: str
    reason: str
    free_cores: float | None
    free_memory_bytes: int | None
    gpus: tuple[GpuGroup, ...]
    price: str


def fetch_machines(session: SiteSession) -> list[Machine]:
    """Return the machines of the site, and those that others lend to it."""
    return [
        _parse_machine(site, machine) for site in fetch_pool(session)["Sites"] for machine in site["Machines"]
    ]


def fetch_pool(session: SiteSession, filters: Mapping[str, object] | None = None) -> answers.PoolResponse:
    """Return the site's pool, or the pools of all joined sites as one."""
    pools = session.collect_from_sites(lambda site: site.call("/dms/node/deployment/plan/machines", filters))
    if not session.has_several_sites:
        return pools[""]
    totals: dict[str, int] = {}
    dids = {login.name: login.did for login in session.sites}
    for name, pool in pools.items():
        for field, amount in cast("dict[str, int]", pool["Totals"]).items():
            so_far = totals.get(field, 0)
            totals[field] = max(so_far, amount) if field in LARGEST_MACHINE_FIELDS else so_far + amount
        for site in pool["Sites"]:
            add_site_field(site, name)
            if site["DID"] in ("", dids[name]):
                site["Name"] = name  # two friends may have given their sites the same name
    sites = [site for pool in pools.values() for site in pool["Sites"]]
    return {"Sites": sites, "Totals": cast("answers.PoolTotals", totals), "OwnOnly": ""}


def _parse_machine(site: answers.PoolSite, machine: answers.PoolMachine) -> Machine:
    centicores = machine.get("CenticoresFree")
    return Machine(
        name=machine["Name"],
        site=site["Name"],
        lent=bool(site["DID"] or get_site_field(site)),
        state=get_state_label(machine["State"] if site["Current"] else "not answering"),
        reason=machine["Why"] or site["Why"],
        free_cores=None if centicores is None else centicores / 100,
        free_memory_bytes=machine.get("MemoryFreeBytes"),
        gpus=tuple(
            GpuGroup(kind["Name"], kind["VRAMBytes"], kind["Free"], kind["Offered"])
            for kind in machine["GPUs"]
        ),
        price=machine["Price"],
    )
