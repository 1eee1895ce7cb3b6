"""Holds the model against the sites. These are its three rules:

1. An acknowledged row is there, unless somebody with the right has used a verb that deletes or replaces its volume.
   The same holds for a row in the service's container, which a new version or a move replaces.
2. Nobody reads, changes or runs anything without a present right.
3. Every accepted request ends, as done or with a reason, and "done" is true.
"""

import random
from itertools import count
from typing import Any

from deployments.formats.bundle import MANAGED_VOLUMES
from tests.e2e.walk.model import DATA, FOLDER, PROJECT, PROVIDER, ROLES, Person, Project, Version, Volume
from tests.e2e.walk.sites import ADMIN, COMMAND_MAX_S, Answer, Sites
from tests.support.services import wait_for

ENDED = ("Completed", "Failed")
PATHS = {DATA: "/data/rows", FOLDER: "/folder/rows"}


class Walker:
    def __init__(self, sites: Sites, seed: int) -> None:
        self.sites, self.chance, self.numbers = sites, random.Random(seed), count(1)
        self.people = [Person(name) for name in ROLES]
        self.done = 0  # how many commands have ended as done

    def sometimes(self, share: float) -> bool:
        return self.chance.random() < share

    def somebody(self, owner: Person) -> Person:
        """Return who types the next command about a thing of `owner`."""
        return self.chance.choice(self.people) if self.sometimes(0.4) else owner

    def type(self, who: Person, *words: str, allowed: bool = True, folder: str = "") -> Answer:
        answer = self.sites.run(who.name, *words, folder=folder)
        assert allowed or not answer.done, f"rule 2: {who.name} has no right to do that"
        self.done += answer.done
        return answer

    def append(self, who: Person, owner: Person) -> Answer:
        """Have the project's service append the next row to its volumes, and print its mark."""
        row, allowed = str(next(self.numbers)), who.may("use", owner)
        script = "".join(f"echo {row} >> {path} && " for path in PATHS.values())
        script += f"echo {row} >> /kept && cat /kept >&2 && sync && echo $MARK"
        answer = self.type(
            who, "exec", f"{owner.name}/{PROJECT}", "db", "--", "sh", "-c", script, allowed=allowed
        )
        for volume in filter(owner.mounts, owner.volumes if allowed else ()):
            if answer.done:
                volume.rows |= {row}
            else:
                volume.unsure |= {row}
        if answer.done and owner.project.version.copies == 1:
            lost = owner.project.container_rows - set(answer.said.split())
            assert not lost, f"rule 1: the container of {owner.name} has lost the rows {lost}"
            owner.project.container_rows.add(row)
        return answer

    def mounted(self, owner: Person, name: str, node: str, *, chosen: bool = False) -> Volume:
        """Return the volume that work has got on a node. `chosen`: its owner has named that node."""
        nodes = [one.node for one in owner.expected(name)]
        assert chosen or not nodes or node in nodes, (
            f"rule 1: {name} is on {nodes}, but the work ran on {node}"
        )
        if (volume := owner.volume(name, node)) is None:
            owner.volumes.append(volume := Volume(name, node))
        owner.used_last[name] = volume
        return volume

    def task_ran(self, owner: Person, node: str, row: str) -> None:
        assert owner.budget_left or node != PROVIDER, (
            "rule 2: a task has run at the provider without a budget"
        )
        self.mounted(owner, DATA, node).rows |= {row}

    def follow(self, owner: Person, wanted: Version | None = None) -> None:
        """Wait until the project is at rest, and let the model follow. `wanted` is the version that was asked for."""
        before, found = (
            owner.project,
            wait_for(lambda: self._at_rest(owner), timeout_s=COMMAND_MAX_S, what="rest")[0],
        )
        if found is None:
            owner.project = None
            for volume in owner.volumes:
                volume.of_project = False
            return
        project = owner.project = before or Project(found["id"], wanted)
        assert project.key == found["id"], "rule 3: another deployment has taken the project's place"
        # A move makes a version by itself if the one before it names a peer.
        project.version = project.history.setdefault(found["version"], wanted or project.version)
        was_on = project.node if project.running else ""
        project.running = found["status"] == "Running"
        if project.running:
            (project.node,) = {one["node"] for one in self.copies(owner)}
            arrives = project.node == PROVIDER != was_on
            assert owner.budget_left or not arrives, "rule 2: work has come to the provider without a budget"
            for name in PATHS:
                if was_on not in ("", project.node):
                    assert not owner.volume(name, project.node), f"rule 1: the move has met another {name}"
                    owner.volume(name, was_on).node = project.node
                self.mounted(owner, name, project.node, chosen=bool(project.version.peer)).of_project = True

    def _at_rest(self, owner: Person) -> list[dict[str, Any] | None]:
        listed = self.sites.rows(owner.name, "/deployments/")
        keys = [one["id"] for one in listed if (one["owner_name"], one["name"]) == (owner.name, PROJECT)]
        if not keys:
            return [None]
        found = self.sites.get(owner.name, f"/deployments/{keys[0]}/").json()
        assert found["status"] != "Failed" or found["reason"], "rule 3: it has failed without a reason"
        return [found] if found["update"] is None and found["status"] in ("Running", *ENDED) else []

    def copies(self, owner: Person) -> list[dict[str, Any]]:
        """Return the instances of the project that are to run."""
        listed = self.sites.rows(owner.name, "/allocations/", deployment=owner.project.key)
        return [one for one in listed if one["current"] and one["desired"] == "run"]

    def is_up(self, owner: Person, version: Version) -> None:
        """Check that a command was right to say that the project runs in this version."""
        assert owner.running, "rule 3: the project does not run"
        assert len(self.copies(owner)) == version.copies, f"rule 3: it does not have {version.copies} copies"
        assert self.append(owner, owner).out.strip() == str(version.mark), (
            "rule 3: that version does not answer"
        )

    def copy_ends(self, owner: Person, number: int) -> bool:
        """Wait for the end of a copy or a restore; return whether it is done."""

        def ended() -> dict[str, Any] | None:
            (copy,) = self.sites.ask(owner.name, "/dms/node/volume/copy/list", ID=number)["Copies"]
            return copy if copy["State"] in ("done", "failed", "cancelled") else None

        copy = wait_for(ended, timeout_s=COMMAND_MAX_S, what=f"the end of copy {number}")
        assert copy["State"] == "done" or copy["Reason"], "rule 3: the copy has ended without a reason"
        print(f"    # copy {number} is {copy['State']} {copy['Reason']}")
        return copy["State"] == "done"

    def listed(self) -> dict[tuple[str, str, str], int]:
        """Return the id of each volume that the site has, by its owner, name and node."""
        volumes = self.sites.ask(ADMIN, "/dms/node/volume/list")["Volumes"]
        named = (one for one in volumes if one["Name"] not in MANAGED_VOLUMES)
        return {(one["OwnerName"], one["Name"], one["Node"]): one["ID"] for one in named}

    def check(self) -> None:
        """Compare all that everybody has and sees with the model."""
        volumes = {(who.name, one.name, one.node): one for who in self.people for one in who.volumes}
        try:
            wait_for(lambda: self.listed().keys() == volumes.keys())
        except AssertionError:
            listed = self.listed().keys()
            more, lost = sorted(listed - volumes.keys()), sorted(volumes.keys() - listed)
            assert not (more or lost), f"rules 1 and 3: the site also has {more}, and lacks {lost}"
        for (owner, name, node), number in self.listed().items():
            volume, read = volumes[owner, name, node], self._rows(owner, number)
            assert not volume.rows - read, f"rule 1: {owner}/{name} on {node} has lost rows"
            assert not read - volume.rows - volume.unsure, f"rule 3: {owner}/{name} on {node} has other rows"
        for who in self.people:
            self._check_sight(who)

    def _rows(self, owner: str, volume: int) -> frozenset[str]:
        answer = self.sites.get(owner, f"/volumes/{volume}/files/content/", path="/rows")
        return frozenset(() if answer.status_code == 404 else answer.raise_for_status().text.split())

    def _check_sight(self, who: Person) -> None:
        people = {one.name: one for one in self.people}
        for owner in self.people:
            if (project := owner.project) is not None:
                answer = self.sites.get(who.name, f"/deployments/{project.key}/")
                assert answer.is_success == who.may("see", owner), (
                    f"rule 2: {who.name}, {owner.name}'s project"
                )
                if who is owner:
                    assert (answer.json()["status"] in ENDED) != project.running, answer.json()["reason"]
            for run in (
                owner.schedule.runs[-2:] if owner.schedule and not who.may_with_schedule(owner) else ()
            ):
                seen = self.sites.get(who.name, f"/deployments/{run}/").is_success
                assert not seen, f"rule 2: {who.name} sees a run of {owner.name}'s schedule"
        for one in self.sites.ask(who.name, "/dms/node/volume/list")["Volumes"]:
            assert who.may_with_volumes("see", people[one["OwnerName"]]), f"rule 2: {who.name} sees {one}"
        backups = self.sites.ask(who.name, "/dms/node/volume/list/backups")["Backups"]
        assert {one["OwnerName"] for one in backups} <= {who.name}, f"rule 2: {who.name} sees others' backups"
