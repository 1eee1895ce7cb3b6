"""What the manual says that three people have, after the commands that they have typed."""

from dataclasses import dataclass, field

OPERATOR = "opa"
ROLES = {"ann": "deployer", "bob": "deployer", OPERATOR: "operator"}
TEAM = "lab/all"
LEVELS = ("see", "use", "manage")
OWN, PROVIDER = "site1", "site2"
# Everybody uses the same names, so that a verb can take the wrong person's.
PROJECT, SCHEDULE = "shop", "nightly"
DATA, FOLDER, SPARE = "shop_data", "shop_folder", "spare"


@dataclass(eq=False)
class Volume:
    """`rows` were acknowledged. `unsure` are those of a write that has failed, which may be there or not."""

    name: str
    node: str
    rows: frozenset[str] = frozenset()
    unsure: frozenset[str] = frozenset()
    of_project: bool = False  # the present project has mounted it


@dataclass(frozen=True)
class Backup:
    number: int
    volume: Volume
    rows: frozenset[str]
    unsure: frozenset[str]


@dataclass(frozen=True)
class Version:
    """What a compose file says. The service has `mark` in a variable."""

    mark: int
    copies: int = 1
    shared: bool = False
    peer: str = ""
    sleeps: bool = False
    has_secret: bool = False


@dataclass
class Project:
    key: str
    version: Version
    node: str = ""
    running: bool = False
    history: dict[int, Version] = field(default_factory=dict)
    shares: dict[str, str] = field(default_factory=dict)  # the level of each person or team
    container_rows: set[str] = field(default_factory=set)  # written outside of volumes


@dataclass
class Schedule:
    team: bool
    runs: list[str] = field(default_factory=list)


@dataclass(eq=False)
class Person:
    name: str
    project: Project | None = None
    schedule: Schedule | None = None
    volumes: list[Volume] = field(default_factory=list)
    backups: list[Backup] = field(default_factory=list)
    used_last: dict[str, Volume] = field(default_factory=dict)
    in_team: bool = True
    budget_left: bool = True

    @property
    def running(self) -> bool:
        return self.project is not None and self.project.running

    def volume(self, name: str, node: str) -> Volume | None:
        return next((one for one in self.called(name) if one.node == node), None)

    def called(self, name: str) -> list[Volume]:
        return [one for one in self.volumes if one.name == name]

    def expected(self, name: str) -> list[Volume]:
        """Return the volumes of which work that mounts this name has to get one; none if it begins empty."""
        last = self.used_last.get(name)
        return [last] if last in self.volumes else self.called(name)

    def mounts(self, volume: Volume) -> bool:
        """Say whether the running project mounts a volume."""
        return self.running and volume.name in (DATA, FOLDER) and volume.node == self.project.node

    def needs(self, volume: Volume) -> bool:
        """Say whether work that runs, or will run later, mounts a volume."""
        return self.mounts(volume) or (self.schedule is not None and self.expected(DATA) == [volume])

    def may(self, level: str, owner: Person) -> bool:
        """Say whether this person has a level on the project of `owner`."""
        return self.oversees(owner) or self._shared(level, owner, self.name) or self.as_member(level, owner)

    def may_with_schedule(self, owner: Person) -> bool:
        return self.oversees(owner) or (self.in_team and owner.schedule is not None and owner.schedule.team)

    def may_with_volumes(self, level: str, owner: Person) -> bool:
        """Say whether this person has a level on some volume of `owner`. Only a team's share reaches volumes."""
        return self.may_with_schedule(owner) or self.as_member(level, owner)

    def oversees(self, owner: Person) -> bool:
        return self is owner or self.name == OPERATOR

    def as_member(self, level: str, owner: Person) -> bool:
        return self.in_team and self._shared(level, owner, TEAM)

    @staticmethod
    def _shared(level: str, owner: Person, holder: str) -> bool:
        given = owner.project.shares.get(holder) if owner.project else None
        return given is not None and LEVELS.index(given) >= LEVELS.index(level)
