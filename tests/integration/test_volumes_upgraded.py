"""A site of release 0.2.0 is upgraded: its volumes at a provider, and those that it has for others, stay reachable."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.people import Person
from tests.support.releases import V0_2, get_release_source
from tests.support.testbed import create_testbed

pytestmark = pytest.mark.timeout(900)


def test_volumes_outlive_the_upgrade_of_either_site(tmp_path: Path) -> None:
    with create_testbed("--nodes", "2", "--release", f"{get_release_source(V0_2)}:1") as bed:
        new, old = bed.sites
        ann, ben = (Person.added(old, name, tmp_path) for name in ("ann", "ben"))
        cleo = Person.added(new, "cleo", tmp_path)
        ann.writes("own", new, "--name", "own")
        ann.writes("both", new)
        assert ben.writes("both", new)[1] == ["ann", "ben"]
        dora = Person.added(old, "dora", tmp_path)
        dora.cli("delete", dora.deploys("both", new)["id"])
        cleo.writes("early", old)

        bed.upgrade(old)

        assert cleo.writes("early") == (True, ["cleo"] * 2)
        assert cleo.get(f"/volumes/{cleo.volumes()['early']['id']}/files/").status_code == 200
        assert dora.volumes()["both"]["disputed"]
        assert ann.writes("own") == (True, ["ann"] * 2)
        assert ben.writes("own", new) == (False, ["ben"])
        refused = ben.deploys("both")
        assert refused["status"] == "Failed" and "volumes assign both" in refused["reason"]
        assert ben.get(f"/volumes/{ben.volumes()['both']['id']}/files/").status_code == 403
        assert ben.cli("volumes", "assign", "both", "--to", "ben", check=False).returncode
        old.cli("volumes", "assign", "both", "--to", "ann")
        assert ann.writes("both") == (True, ["ann", "ben", "dora", "ann"])
        assert ben.writes("both", new) == (False, ["ben"])
