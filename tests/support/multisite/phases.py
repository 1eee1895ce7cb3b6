"""Catch a new deployment in a chosen phase, so that a test can kill a site there."""

import sqlite3
from typing import Any

from dmsweb.home import Home
from tests.support.multisite.deployments import WEB
from tests.support.services import wait_for
from tests.support.testbed import BedSite

PHASES = ("Preparing", "Committing", "Provisioning", "Running", "ShuttingDown")


def read_newest_deployment(site: BedSite) -> tuple[str, str] | None:
    """Return id and status of the newest deployment, straight from the database, without a word to the site."""
    path = Home(site.home).path("db", "dms.sqlite3")
    with sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=5) as link:
        row = link.execute(
            "SELECT id, status FROM deployments_deployment ORDER BY created_at DESC LIMIT 1"
        ).fetchone()
    return (row[0], row[1]) if row else None


def wait_for_phase(site: BedSite, phase: str, known: str) -> tuple[str, str]:
    """Return id and status of the new deployment as soon as it is in `phase`, or beyond it."""
    after = set(PHASES[PHASES.index(phase) :]) | {"Failed", "Completed"}

    def there() -> tuple[str, str] | None:
        row = read_newest_deployment(site)
        return row if row and row[0] != known and row[1] in after else None

    return wait_for(there, what=phase, timeout_s=60, every_s=0.003)  # type: ignore[return-value]


def make_pinned_ensemble(provider: str) -> dict[str, Any]:
    """Return one container that is pinned to a site."""
    return {
        "version": "V1",
        "allocations": {"web": WEB},
        "nodes": {
            "n": {
                "allocations": ["web"],
                "peer": provider,
                "ports": [{"public": 0, "private": 80, "allocation": "web"}],
            }
        },
    }
