"""The versions of the deployment that the search changes. Its four ensemble nodes may run on different sites."""

from dataclasses import dataclass, field, replace
from enum import Enum, auto
from random import Random

from tests.support.simulation.ensembles import Tree, make_allocation

# The ensemble node of each service that a version may have.
NODES = {"db": "shop", "migrate": "shop", "web": "shop", "mail": "post", "api": "pool"}
REPLICAS = ("api-1", "api-2", "api-3")
OPTIONAL = ("migrate", "mail", "api")
HEALTH_CHECK = {"type": "command", "exec": ["check"], "interval": "5s"}
POLICIES = (
    {},
    {"order": "stop-first"},
    {"order": "start-first", "monitor": "5s"},
    {"parallelism": 2, "delay": "5s"},
    {"parallelism": 0, "failure_action": "pause"},
    {"failure_action": "continue"},
    {"max_failure_ratio": 0.4},
)


class Flaw(Enum):
    MISSING = auto()
    CRASHING = auto()
    UNHEALTHY = auto()
    TOO_LARGE = auto()


@dataclass(frozen=True)
class Release:
    number: int
    flaw: Flaw | None = None


@dataclass(frozen=True)
class Shop:
    """One version. `node_fields` and `keeps_containers` stay the same in all of them."""

    releases: dict[str, Release]
    node_fields: dict[str, Tree]
    keeps_containers: bool
    policy: Tree = field(default_factory=dict)
    number: int = 1

    @classmethod
    def draw_first(cls, random: Random) -> Shop:
        recoveries = [
            {},
            {"failure_recovery": "redeploy"},
            {"failure_recovery": "redeploy"},
            {"redundancy": 1},
        ]
        return cls(
            releases=dict.fromkeys(["db", "web", random.choice(OPTIONAL)], Release(1)),
            node_fields={node: random.choice(recoveries) for node in dict.fromkeys(NODES.values())},
            keeps_containers=random.random() < 0.25,
        )

    def draw_next(self, random: Random) -> Shop:
        """Return a version that changes some services, may add or drop one, and may have a flaw."""
        toggled = {random.choice(OPTIONAL)} if random.random() < 0.3 else set()
        names = [name for name in NODES if name in self.releases.keys() ^ toggled]
        number = self.number + 1
        releases = {name: self.releases.get(name, Release(number)) for name in names}
        changed = random.sample(names, random.randint(1, len(names)))
        releases |= dict.fromkeys(changed, Release(number))
        if random.random() < 0.35:
            releases[changed[0]] = Release(number, random.choice(list(Flaw)))
        return replace(self, releases=releases, policy=random.choice(POLICIES), number=number)

    def without_flaws(self) -> Shop:
        return replace(
            self, releases={name: Release(release.number) for name, release in self.releases.items()}
        )

    def build_ensemble(self) -> Tree:
        nodes: dict[str, Tree] = {}
        for name in self.releases:
            node = nodes.setdefault(NODES[name], {"allocations": [], **self.node_fields[NODES[name]]})
            node["allocations"].append(name)
        return {"allocations": {name: self._build_allocation(name) for name in self.releases}, "nodes": nodes}

    def _build_allocation(self, name: str) -> Tree:
        release = self.releases[name]
        image = release.flaw.name.lower() if release.flaw else "app"
        allocation = make_allocation(
            "task" if name == "migrate" else "service",
            image=image,
            cores=64 if release.flaw is Flaw.TOO_LARGE else 0.5,
        )
        allocation["execution"]["environment"] = [f"RELEASE={release.number}"]
        if name == "migrate":
            return allocation | {"depends_on": ["db"], "ready_when": "completed"}
        if self.keeps_containers and not self.node_fields[NODES[name]]:
            allocation["execution"]["keep_container"] = True
        if name == "db" or release.flaw is Flaw.UNHEALTHY:
            allocation["healthcheck"] = HEALTH_CHECK
        if name == "web":
            allocation["depends_on"] = [other for other in ("db", "migrate") if other in self.releases]
        if name == "api":
            allocation["replicas"] = len(REPLICAS)
        return allocation | ({"update": self.policy} if self.policy else {})
