"""Two sites of release 0.2.0 are upgraded, and the volumes that they have for each other stay reachable."""

from pathlib import Path

import pytest

from tests.support.people import Person
from tests.support.releases import V0_2, get_release_source
from tests.support.testbed import create_testbed

pytestmark = pytest.mark.timeout(900)


def test_volumes_outlive_the_upgrade_of_both_sites(tmp_path: Path) -> None:
    with create_testbed("--nodes", "3", "--release", f"{get_release_source(V0_2)}:2") as bed:
        bed.cli("kill", "site1", "--machine")  # a test-bed's first site always runs this release
        one, two = bed.sites = bed.sites[1:]
        ann, ben = (Person.added(two, name, tmp_path) for name in ("ann", "ben"))
        cleo = Person.added(one, "cleo", tmp_path)
        ann.writes("own", one, "--name", "own")
        ann.writes("both", one)
        assert ben.writes("both", one)[1] == ["ann", "ben"]
        dora = Person.added(two, "dora", tmp_path)
        dora.cli("delete", dora.deploys("both", one)["id"])
        cleo.writes("early", two)

        bed.upgrade(one, two)

        assert cleo.writes("early") == (True, ["cleo"] * 2)
        assert cleo.get(f"/volumes/{cleo.volumes()['early']['id']}/files/").status_code == 200
        assert dora.volumes()["both"]["disputed"]
        assert ann.writes("own") == (True, ["ann"] * 2)
        assert ben.writes("own", one) == (False, ["ben"])
        refused = ben.deploys("both")
        assert refused["status"] == "Failed" and "volumes assign both" in refused["reason"]
        assert ben.get(f"/volumes/{ben.volumes()['both']['id']}/files/").status_code == 403
        assert ben.cli("volumes", "assign", "both", "--to", "ben", check=False).returncode
        two.cli("volumes", "assign", "both", "--to", "ann")
        assert ann.writes("both") == (True, ["ann", "ben", "dora", "ann"])
        assert ben.writes("both", one) == (False, ["ben"])
