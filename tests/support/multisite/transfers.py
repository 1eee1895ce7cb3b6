"""Copy volumes between the machines of a test-bed, and compare the copies."""

import json
import random
from typing import Any

from tests.support.multisite.volumes import list_volume_folders
from tests.support.people import Person
from tests.support.services import wait_for
from tests.support.testbed import BedSite
from tests.support.trees import MIB, describe_folder

LARGE_BYTES = 48 * MIB


def create_large_volume(person: Person, name: str, site: BedSite) -> None:
    person.writes(name, site)
    (list_volume_folders(site, name)[0] / "large").write_bytes(random.Random(name).randbytes(LARGE_BYTES))


def has_equal_copies(name: str, *sites: BedSite) -> bool:
    first, *others = (describe_folder(folder) for site in sites for folder in list_volume_folders(site, name))
    assert others == [first] * (len(sites) - 1)
    return True


def copy_volume(person: Person, name: str, *more: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(person.cli("volumes", "copy", name, *more, "--json").stdout)
    return document


def wait_for_transfer(person: Person, key: int, **wanted: Any) -> dict[str, Any]:
    """Return a transfer once it has these values; `True` stands for any that is not empty."""

    def reached() -> dict[str, Any] | None:
        row: dict[str, Any] = person.get(f"/transfers/{key}/").json()
        assert row["state"] != "failed" or wanted.get("state") == "failed", row
        fits = (row[name] and value is True or row[name] == value for name, value in wanted.items())
        return row if all(fits) else None

    return wait_for(reached, what=f"a transfer with {wanted}", timeout_s=240)  # type: ignore[return-value]
