"""Apply new versions of a deployment that is spread over the sites of a test-bed."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.multisite.deployments import get_held_resources, get_status, shut_down
from tests.support.multisite.services import PATIENCE_S, SERVICE, TALKS, get_container_sites, pin_to
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite

Tree = dict[str, Any]


def make_versioned_service(number: int, *, works: bool = True, **more: Any) -> Tree:
    """Return a service that says its version, and has that in its environment."""
    script = f"trap exit TERM; echo version $V; {'sleep 900 & wait' if works else 'exit 7'}"
    return (
        SERVICE | {"execution": TALKS | {"cmd": ["sh", "-c", script], "environment": [f"V={number}"]}} | more
    )


def make_spread_ensemble(**nodes: tuple[BedSite, str]) -> Tree:
    """Return an ensemble whose nodes are pinned to sites, each with the services that its letters name."""
    return {
        "version": "V1",
        "allocations": {name: SERVICE for _, names in nodes.values() for name in names},
        "nodes": {
            node: {"allocations": list(names), **pin_to(site)} for node, (site, names) in nodes.items()
        },
    }


def apply_ensemble(site: BedSite, key: str, file: str, *more: str, code: int = 0) -> Tree:
    done = site.cli(
        "apply", "-f", file, "--name", key, "--json", *more, check=False, timeout_s=2 * PATIENCE_S
    )
    assert done.returncode == code, done.stdout + done.stderr
    document: Tree = json.loads(done.stdout)
    return document


def list_ledger_lines(site: BedSite) -> list[tuple[str, str]]:
    """Return the name of the allocation and the state of each line in a site's ledger."""
    rows = site.read("/reservations/")["items"]
    return sorted((row["allocation_id"].rpartition(".")[2], row["state"]) for row in rows)


def wait_until_settled(bed: Bed, key: str, **wanted: BedSite) -> None:
    """Wait until just these allocations run, each once on its site, and the ledgers have just them."""
    ledgers = [sorted((name, "allocated") for name in wanted if wanted[name] is site) for site in bed.sites]
    wait_for(
        lambda: (
            get_container_sites(bed, key) == {name: [site.name] for name, site in wanted.items()}
            and [list_ledger_lines(site) for site in bed.sites] == ledgers
            and get_status(bed.sites[0], key) == "Running"
        ),
        what=f"{', '.join(wanted)} to run alone",
        timeout_s=PATIENCE_S,
    )


@pytest.fixture
def bed(idle: Bed) -> Iterator[Bed]:
    """Three idle sites. Afterwards nothing may be left on them."""
    before = [get_held_resources(site) for site in idle.sites]
    yield idle
    idle.mend()
    for row in idle.sites[0].read("/deployments/")["items"]:
        if row["status"] not in {"Completed", "Failed"}:
            shut_down(idle.sites[0], row["id"])
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=90,
    )
    assert not any(list_ledger_lines(site) or site.read("/ports/")["items"] for site in idle.sites)
