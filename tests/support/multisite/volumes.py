"""Find the volumes that a provider stores, and check that their owners are kept apart."""

from pathlib import Path

from tests.support.people import Person
from tests.support.testbed import BedSite


def list_volume_folders(site: BedSite, name: str) -> list[Path]:
    """Return the folders of the volumes of this name, which a provider ends with the key of their person."""
    return [*site.home.glob(f"work/volumes/*/{name}"), *site.home.glob(f"work/volumes/*/{name}.*")]


def check_volumes_stay_apart(here: BedSite, there: BedSite, folder: Path) -> tuple[Person, Person]:
    """Two people use one name at a provider, and come back without naming it while their own site has room."""
    ann, ben = (Person.added(here, name, folder) for name in ("ann", "ben"))
    for person in (ann, ben):
        assert person.writes("work", there) == (False, [person.name])
    for person in (ann, ben):
        person.accept_site(there)
        assert person.writes("work") == (True, [person.name] * 2)
        assert {name: row["site"] for name, row in person.volumes().items()} == {"work": there.did}
    return ann, ben
