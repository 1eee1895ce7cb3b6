"""Divides test modules into jobs, and decides which job starts next."""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from capabilities.rules.refusal import Refusal
from tests.launcher.parts import TESTS, Part, list_modules, load_parts, read_source
from tests.launcher.times import load_times

# Short modules share a job, because pytest and a site take a while to start. An interruption loses the running jobs.
BATCH_S = 300.0
UNMEASURED_UNIT_S = 10.0
UNMEASURED_S = 200.0
TESTBED_SITES = 3
GROUP = re.compile(r'xdist_group\("([^"]+)"\)')
USES_TESTBED = re.compile(r"tests\.support\.testbed|\btestbed[,:)]")
USES_SOAK = re.compile(r"\b(is_soak|search_length|mark\.soak)\b")


@dataclass(frozen=True, slots=True)
class Module:
    """A test module in one part. Modules that share one of their `groups` never run at the same time."""

    part: Part
    path: str
    seconds: float
    sites: int = 1
    groups: frozenset[str] = frozenset()


@dataclass(eq=False, slots=True)
class Job:
    """Modules of one part, with the same number of sites, that one pytest process runs in turn."""

    part: Part
    sites: int
    modules: list[Module]

    @property
    def seconds(self) -> float:
        """The expected duration."""
        return sum(module.seconds for module in self.modules)

    @property
    def groups(self) -> set[str]:
        """The groups of all its modules."""
        return {group for module in self.modules for group in module.groups}

    def __str__(self) -> str:
        first, *others = self.modules
        return f"{self.part.name}: {first.path}" + (f" and {len(others)} more" if others else "")


@dataclass(frozen=True, slots=True)
class Capacity:
    """How many jobs, and how many sites in them, the machine runs at once."""

    jobs: int
    sites: int

    def extend_for_idle_machine(self) -> Capacity:
        """Return the limits that apply while the running jobs mostly wait."""
        return Capacity(self.jobs * 5 // 3, self.sites * 3 // 2)


def select_modules(names: Sequence[str], *, soak: bool = False) -> list[Module]:
    """Return the modules of the named parts, files and folders, or all. Raises Refusal for an unknown name."""
    modules = _load_modules()
    for name in names:
        if not any(_is_named(module, name) for module in modules):
            raise Refusal(
                "unknown_part",
                f"the tests have no part or path {name}",
                hint=f"name a path below tests/, or some of: {', '.join(load_parts().parts)}",
            )
    if names:
        modules = [module for module in modules if any(_is_named(module, name) for name in names)]
    if soak:
        modules = [module for module in modules if USES_SOAK.search(read_source(module.path))]
    return modules


def plan_jobs(modules: Iterable[Module]) -> list[Job]:
    """Return the queue, longest job first, so that no long one begins when the others are done."""
    jobs: list[Job] = []
    for module in sorted(modules, key=lambda module: -module.seconds):
        for job in jobs:
            if (job.part, job.sites) == (
                module.part,
                module.sites,
            ) and job.seconds + module.seconds <= BATCH_S:
                job.modules.append(module)
                break
        else:
            jobs.append(Job(module.part, module.sites, [module]))
    return sorted(jobs, key=lambda job: -job.seconds)


def find_next_job(waiting: Iterable[Job], running: Collection[Job], capacity: Capacity) -> Job | None:
    """Return the first waiting job that fits beside the running ones."""
    return next((job for job in waiting if not running or _fits(job, running, capacity)), None)


def _fits(job: Job, running: Collection[Job], capacity: Capacity) -> bool:
    return (
        len(running) < capacity.jobs
        and job.sites + sum(other.sites for other in running) <= capacity.sites
        and not job.part.exclusive
        and not any(other.part.exclusive or other.groups & job.groups for other in running)
    )


def _load_modules() -> list[Module]:
    times = load_times()
    modules = []
    for path in list_modules():
        source = read_source(path)
        is_unit = path.startswith("unit/")
        for part in load_parts().find_parts(path):
            seconds = times.get((part.name, path), UNMEASURED_UNIT_S if is_unit else UNMEASURED_S)
            sites = 1 if is_unit else max(part.sites, TESTBED_SITES if USES_TESTBED.search(source) else 1)
            modules.append(Module(part, path, seconds, sites, frozenset(GROUP.findall(source))))
    return modules


def _is_named(module: Module, name: str) -> bool:
    return name == module.part.name or (TESTS / module.path).is_relative_to(TESTS.parent / Path(name))
