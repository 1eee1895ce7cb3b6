"""The life of a volume at a provider: it is written, copied, backed up, restored and deleted from the owner's site.

The tests run in order, and each continues with the volumes of the one before.
"""

import json

import pytest

from tests.support.backups import KEY
from tests.support.multisite.volumes import list_volume_folders
from tests.support.people import Person
from tests.support.require import require
from tests.support.restic_repository import create_repository
from tests.support.services import wait_for
from tests.support.testbed import SHARED
from tests.support.trees import describe_folder, fill_folder, find_files_containing

# Only a pause gives a backup in which the two volumes are at most one step apart.
COUNT = "while :; do echo >>/work/steps; echo >>/twin/steps; usleep 2000; done"


@pytest.fixture(scope="module")
def people(tmp_path_factory):
    folder = tmp_path_factory.mktemp("people")
    return [Person.added(SHARED.get().sites[0], name, folder) for name in ("ann", "ben")]


@pytest.fixture
def repository(idle, tmp_path):
    require("restic")
    create_repository(folder := tmp_path / "repository", KEY)
    idle.sites[0].ask("/dms/backup/set", Address=str(folder), Password=KEY, Schedule="")
    yield folder
    idle.sites[0].ask("/dms/backup/remove")


def find_folder(site, volume, notes):
    """Return the folder that a provider has for one person's volume."""
    (folder,) = (path for path in list_volume_folders(site, volume) if (path / "notes").read_text() == notes)
    return folder


def write_counter_ensemble(path, site, disk):
    service = {
        "type": "service",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.2}, "ram": {"size": "64MiB"}, "disk": {"size": disk}},
        "execution": {
            "type": "docker",
            "image": "dms.local/base:1",
            "cmd": ["sh", "-c", COUNT],
            "init": True,
        },
        "volumes": ["work:/work", "twin:/twin"],
        "backup": {"command": ["sh", "-c", "echo dumped >/work/dump"], "pause": True},
    }
    nodes = {"n": {"allocations": ["count"], "peer": site.document["peer_id"]}}
    path.write_text(json.dumps({"version": "V1", "allocations": {"count": service}, "nodes": nodes}))
    return str(path)


def test_two_people_have_separate_volumes_of_one_name_at_a_provider(idle, people):
    (here, there, _), (ann, ben) = idle.sites, people
    for person in people:
        assert person.writes("work", there) == (False, [person.name])

    # Nothing names the provider, and the own site has capacity.
    ann.accept_site(there)
    assert ann.writes("work") == (True, ["ann", "ann"])

    content = f"/volumes/{ann.volumes()['work']['id']}/files/content/"
    assert ann.get(content, path="/notes").text == "ann\nann\n"
    assert ben.get(content, path="/notes").status_code == 404
    # The provider counts both for the site, and learns no name.
    stored = [row for row in there.read("/volumes/")["items"] if row["name"].startswith("work.")]
    assert [row["owner"] for row in stored] == [here.did] * 2


def test_volumes_of_a_paused_service_are_restored_and_the_provider_gets_no_key(
    idle, people, repository, tmp_path
):
    there, ann = idle.sites[1], people[0]
    work = find_folder(there, "work", "ann\nann\n")
    fill_folder(work / "tree")
    (work / "tree" / "nowhere").unlink()  # restic 0.14 stores the target of a link as UTF-8
    before = describe_folder(work / "tree")
    apply = ("apply", "--name", "count", "--wait", "-f")
    ann.cli(*apply, write_counter_ensemble(tmp_path / "count.json", there, "200MiB"))
    wait_for(lambda: "twin" in ann.volumes(), what="the second volume", timeout_s=90)
    (twin,) = list_volume_folders(there, "twin")

    changed = write_counter_ensemble(tmp_path / "count.json", there, "201MiB")
    assert ann.cli(*apply, changed, "--backup").stderr.count("is saved as backup") == 2
    ann.cli("stop", "count", "--wait")
    last_step = (work / "steps").stat().st_size
    for name in ("work", "twin"):
        ann.cli("volumes", "restore", name, "--replace", "--wait")
        # The provider puts the restored copy in place when the volume is next used.
        ann.get(f"/volumes/{ann.volumes()[name]['id']}/files/", path="/").raise_for_status()

    work_steps, twin_steps = ((folder / "steps").stat().st_size for folder in (work, twin))
    assert work_steps - twin_steps in (0, 1) and 0 < work_steps < last_step
    assert (describe_folder(work / "tree"), (work / "dump").read_text()) == (before, "dumped\n")
    for secret in (KEY, str(repository)):
        assert find_files_containing(secret, there.home) == []


def test_volume_is_copied_from_one_provider_to_another(idle, people):
    (_, there, third), ann = idle.sites, people[0]

    ann.cli("volumes", "copy", "work", "--to", third.did, "--wait")

    source, copy = (find_folder(site, "work", "ann\nann\n") for site in (there, third))
    assert describe_folder(copy) == describe_folder(source)


def test_deleting_a_volume_at_a_provider_spares_that_of_another_person(idle, people):
    there, ben = idle.sites[1], people[1]
    folder = find_folder(there, "work", "ben\n")

    ben.cli("volumes", "delete", "work")

    wait_for(lambda: not folder.exists(), what="the deletion", timeout_s=90)
    assert ben.volumes() == {}
    assert list_volume_folders(there, "work") == [find_folder(there, "work", "ann\nann\n")]
