"""A real PostgreSQL service comes back from its backup on another machine, and its lost volume is kept.

Each machine has a network, a Docker Engine and a home of its own. restic makes the backups.
"""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import docker
import pytest

from tests.support import postgres_image
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(900)
# Shorter than usual, and in the same relation: a loss, a lease and the end of what ran under it.
QUICK = {"DMS_JOB_LEASE_S": "12", "DMS_PART_LOST_S": "27"}
WAIT_S = 240
# The rows are in the image's unnamed volume, and the notes in a named one.
COMPOSE = f"""name: bank
services:
  db:
    image: {postgres_image.REFERENCE}
    volumes: ["notes:/notes"]
    deploy: {{resources: {{reservations: {{cpus: "0.2", memory: 128M}}}}}}
    healthcheck: {{test: [CMD, pg_isready], interval: 2s, start_period: 2m}}
    x-dms:
      failure_recovery: restore
      backup: {{command: psql -c CHECKPOINT, pause: true}}
volumes: {{notes: {{name: notes}}}}
"""
RESCUE = """name: rescue
services:
  db:
    image: {image}
    volumes: ["kept:{data}"]
    healthcheck: {{test: [CMD, pg_isready], interval: 2s, start_period: 2m}}
volumes: {{kept: {{name: {kept}}}}}
"""


@pytest.fixture
def bed() -> Iterator[Bed]:
    """A site with two workers that have the image, and that nobody has onboarded."""
    for what in ("docker", "postgres", "restic"):
        require(what)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in QUICK.items():
            patch.setenv(name, value)
        with create_testbed("--nodes", "1", "--workers", "2", "--no-onboard") as testbed:
            for worker in testbed.workers:
                with engine(worker) as client:
                    postgres_image.build(client)
            yield testbed


def engine(machine: BedSite) -> closing[docker.DockerClient]:
    return closing(docker.DockerClient(base_url=machine.docker, timeout=120))


def containers(machine: BedSite) -> int:
    with engine(machine) as client:
        return len(client.containers.list(filters={"label": ["dms.deployment"]}, ignore_removed=True))


def folders(machine: BedSite) -> list[str]:
    return sorted(folder.name for folder in machine.home.glob("work/volumes/*/[!.]*"))


def test_postgresql_comes_back_from_its_backup_and_the_lost_volumes_are_kept(
    bed: Bed, tmp_path: Path
) -> None:
    (site,), (first, second) = bed.sites, bed.workers
    file = tmp_path / "compose.yaml"

    def onboard(machine: BedSite) -> None:
        site.cli(
            "onboard", "--node", machine.name, "--cpu", "1", "--ram", "3GiB", "--disk", "3GiB", "--no-gpu"
        )

    def sql(text: str) -> str:
        return site.cli("exec", "bank", "db", "--", "psql", "-Atc", text).stdout.strip()

    def is_ready(machine: BedSite) -> bool:
        return any(
            (row["name"], row["state"]) == (machine.name, "ready") for row in site.read("/nodes/")["items"]
        )

    def runs_on(machine: BedSite) -> bool:
        assert containers(first) + containers(second) <= 1
        rows = site.read("/allocations/", status="running")["items"]
        return [(row["node"], row["health"]) for row in rows] == [(machine.name, "healthy")]

    site.ask("/dms/backup/set", Address=str(tmp_path / "repository"), Schedule="")
    site.ask("/dms/node/onboarding/offboard")  # its engine lacks the image
    onboard(first)
    file.write_text(COMPOSE)
    assert "no backup schedule" in str(site.json("plan", "-f", str(file))["warnings"])
    site.cli("apply", "-f", str(file), "--wait", timeout_s=WAIT_S)
    onboard(second)
    names = folders(first)
    assert len(names) == 2
    sql("create table money (what text); insert into money values ('saved')")
    site.cli("exec", "bank", "db", "--", "sh", "-c", "echo saved >/notes/note")
    for name in names:
        site.cli("volumes", "backup", name, "--wait", timeout_s=WAIT_S)
    sql("insert into money values ('too late')")

    bed.cli("partition", f"{first.name}|{site.name},{second.name}")
    wait_for(lambda: runs_on(second), what="its start on the other machine", timeout_s=WAIT_S, every_s=2)
    assert sql("select what from money") == "saved"
    assert site.cli("exec", "bank", "db", "--", "cat", "/notes/note").stdout == "saved\n"
    sql("insert into money values ('afterwards')")
    age = "from its backup of [^,]+, which is [^;]+ old"
    said = f"is back on {second.name} {age}; the one on {first.name} is kept as "
    timeline = "\n".join(event["text"] for event in site.json("show", "bank")["events"])
    kept = sorted(re.findall(said + r"(\S+)", timeline))
    assert [name.partition("-lost-")[0] for name in kept] == names
    notices = {notice["Title"]: notice["Text"] for notice in site.ask("/dms/notice/list")["Notices"]}
    assert len(re.findall(said, notices["bank goes on from its backup"])) == 2

    bed.cli("heal")
    wait_for(lambda: folders(first) == kept, what="the new names of its folders", timeout_s=WAIT_S, every_s=1)
    wait_for(lambda: is_ready(first), what="its return", timeout_s=WAIT_S, every_s=1)
    assert runs_on(second) and folders(second) == names
    assert sql("select what from money").splitlines() == ["saved", "afterwards"]
    site.cli("volumes", "backup", "notes", "--wait", timeout_s=WAIT_S)
    assert {backup["Node"] for backup in site.json("volumes", "backups")["Backups"]} == {second.name}

    # The kept volume is whole: a second database on it has the row that no backup had, and no later one.
    file.write_text(RESCUE.format(image=postgres_image.REFERENCE, kept=kept[0], data=postgres_image.DATA))
    site.cli("apply", "-f", str(file), "--wait", timeout_s=WAIT_S)
    rows = site.read("/allocations/", status="running")["items"]
    assert sorted((row["node"], row["health"]) for row in rows) == [
        (first.name, "healthy"),
        (second.name, "healthy"),
    ]
    rescued = site.cli("exec", "rescue", "db", "--", "psql", "-Atc", "select what from money")
    assert rescued.stdout.splitlines() == ["saved", "too late"]
