"""Volumes on another real site: each person has their own, finds them again, and sees and deletes them from home."""

import json
from pathlib import Path

from tests.support.multisite.volumes import check_volumes_stay_apart
from tests.support.people import Person
from tests.support.services import wait_for
from tests.support.testbed import Bed


def test_two_users_have_separate_volumes_at_a_provider(idle: Bed, tmp_path: Path) -> None:
    here, there, _ = idle.sites
    ann, ben = check_volumes_stay_apart(here, there, tmp_path)
    wait_for(lambda: ann.volumes()["work"]["used_bytes"], what="its size", timeout_s=90)
    content = f"/volumes/{ann.volumes()['work']['id']}/files/content/"
    assert ann.get(content, path="/notes").text == "ann\nann\n"
    assert ben.get(content, path="/notes").status_code == 404
    # The provider counts both for the site, and learns no name.
    stored = [row for row in there.read("/volumes/")["items"] if row["name"].startswith("work.")]
    assert [row["owner"] for row in stored] == [here.did] * 2
    ann.cli("volumes", "delete", "work")
    assert ann.writes("work", there) == (False, ["ann"])
    assert ben.writes("work") == (True, ["ben"] * 3)


def test_an_unnamed_volume_at_a_provider_stays_until_its_owner_deletes_it(idle: Bed, tmp_path: Path) -> None:
    here, there, _ = idle.sites
    dora, emil = (Person.added(here, name, tmp_path) for name in ("dora", "emil"))
    key, notes = dora.keeps(there)
    assert notes == ["dora"]
    (listed,) = wait_for(dora.volumes, what="the volume to be listed").values()
    assert (listed["site"], listed["deployment_name"], listed["destination"]) == (there.did, "diary", "/data")
    assert "is mounted by" in dora.cli("volumes", "delete", listed["name"], check=False).stderr
    dora.cli("stop", key, "--wait")
    assert emil.keeps(there)[1] == ["emil"]
    emil.cli("stop", "diary", "--wait")

    there.cli("prune", "--all", "--all-owners", "--yes")
    dora.cli("start", key, "--wait")
    assert dora.notes(key) == ["dora"] * 2
    dora.accept_site(there)
    # Nothing names the provider, and their own site has room.
    assert dora.keeps(None, "--replace", "--yes")[1] == ["dora"] * 3

    dora.cli("stop", "diary", "--wait")
    folders = list(there.home.glob("work/volumes/*/diary_*"))  # other tests of this bed keep diaries, too
    assert "--yes" in dora.cli("volumes", "delete", listed["name"], check=False).stderr
    dora.cli("prune", "--all", "--volumes", "--yes")
    wait_for(lambda: sum(not one.exists() for one in folders) == 1, what="the deletion", timeout_s=90)
    assert not dora.volumes() and len(emil.volumes()) == 1


def test_one_off_runs_at_the_provider_and_deleting_its_deployment_removes_the_volumes(
    idle: Bed, tmp_path: Path
) -> None:
    here, there, _ = idle.sites
    gil = Person.added(here, "gil", tmp_path)
    path = Path(gil.ensemble("ledger", there))
    tree = json.loads(path.read_text())
    tree["allocations"]["write"]["type"] = "service"
    tree["allocations"]["write"]["execution"]["cmd"][-1] += "; httpd -f -p 5000 -h /data"
    path.write_text(json.dumps(tree))
    gil.cli("deploy", "-f", str(path), "--name", "books", "--wait")
    script = "echo once >> /data/notes; wget -qO- http://write:5000/notes; exit 3"
    done = here.cli(
        "--url",
        here.url,
        "--token",
        gil.token,
        "run",
        "--deployment",
        "books",
        "--service",
        "write",
        "--",
        "sh",
        "-c",
        script,
        check=False,
    )
    assert (done.returncode, done.stdout) == (3, "gil\nonce\n"), done.stderr
    said = gil.cli("delete", "books", "--stop", "--volumes").stdout
    assert "the volume ledger" in said and "stays:" not in said
    wait_for(lambda: not list(there.home.glob("work/volumes/*/ledger.*")), what="the deletion", timeout_s=90)
    assert not gil.volumes()
