"""The machines of the pool, as the Python API returns them."""

from dataclasses import dataclass

from dmsweb.client import answers
from dmsweb.client.session import SiteSession
from node.pages.rules.states import get_state_label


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
    sites = session.call("/dms/node/deployment/plan/machines")["Sites"]
    return [_parse_machine(site, machine) for site in sites for machine in site["Machines"]]


def _parse_machine(site: answers.PoolSite, machine: answers.PoolMachine) -> Machine:
    centicores = machine.get("CenticoresFree")
    return Machine(
        name=machine["Name"],
        site=site["Name"],
        lent=bool(site["DID"]),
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
