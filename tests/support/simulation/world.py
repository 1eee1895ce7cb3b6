"""The world of a simulation: its sites, the network between them, and the clock."""

import logging
import secrets
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import combinations
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

from capabilities.key.rules.keys import PrivateKey
from deployments.models import DeploymentEvent
from deployments.versions.selectors import load_version_allocations, load_version_ensemble
from dmsweb.celery import app
from tests.support.home import HOME
from tests.support.simulation.broker import USUAL_SWEEPS
from tests.support.simulation.container import Program
from tests.support.simulation.database import UNREACHABLE_DATABASE, load_migrated_image
from tests.support.simulation.machine import Machine, Offer
from tests.support.simulation.network import Network
from tests.support.simulation.scheduler import NS, Scheduler
from tests.support.simulation.site import Site, SiteImage
from tests.support.simulation.standard_library import simulate_standard_library
from workers.runner.health.runner import HealthCheckRunner
from workers.runtime.schedule import BEAT_SCHEDULE

# A Monday. It lies in the past, so that no real file looks old enough to be cleaned up.
START = datetime(2026, 6, 1, 9, tzinfo=UTC)
INSTALLED = START - timedelta(seconds=10)
# A condition is checked at most so often.
CHECK_S = 0.02
TIMELINE_LINES = 60


class World:
    """`programs` has the `Program` of each image that does not just run its command."""

    def __init__(self, scheduler: Scheduler, folder: Path, seed: object) -> None:
        self.scheduler, self.folder, self.seed = scheduler, folder, seed
        self.network = Network(scheduler, self.create_random("network"))
        self.programs: dict[str, Program] = {}
        self.sweeps = set(USUAL_SWEEPS)

    @property
    def now_s(self) -> float:
        """The seconds since `START`."""
        return self.scheduler.now_s

    @property
    def machines(self) -> list[Machine]:
        return self.network.machines

    @property
    def sites(self) -> list[Site]:
        return [machine for machine in self.machines if isinstance(machine, Site)]

    def create_random(self, purpose: str) -> Random:
        return Random(f"{purpose} {self.seed}")

    def add_site(self, name: str, **offer: Any) -> Site:
        """Start a site with the user `admin`. The keywords are those of `Offer`."""
        return self.add_pool(**{name: offer})[0]

    def add_pool(self, *names: str, **offers: Mapping[str, Any]) -> list[Site]:
        """Start sites that may all run work at each other. A keyword names a site, and gives its `Offer`."""
        members = tuple(
            (name, Offer(**offer)) for name, offer in ({name: {} for name in names} | offers).items()
        )
        images = _install_pool(members)
        sites = [Site(self, *member, image) for member, image in zip(members, images, strict=True)]
        for site in sites:
            site.start(is_first=True)
        self.run_for(CHECK_S)
        return sites

    def enable_sweeps(self, *names: str) -> None:
        """Let further entries of the beat schedule run on all sites. Without names, let all of them run."""
        assert BEAT_SCHEDULE.keys() >= set(names), f"the entries are {list(BEAT_SCHEDULE)}"
        self.sweeps.update(names or BEAT_SCHEDULE)

    def spawn(self, work: Callable[[], object]) -> None:
        """Run `work` in a further thread of the test, which may sleep."""
        self.scheduler.spawn(self.scheduler.outside, "test", work)

    def run_for(self, seconds: float, *, step_s: float = 0) -> None:
        """Let time pass. With `step_s`, the clock moves in such steps, so that frequent timers fire less often."""
        with self._use_steps(step_s):
            self.scheduler.sleep(seconds)
        self.raise_errors()

    def run_until[Result](
        self, condition: Callable[[], Result], within_s: float = 120, *, step_s: float = 0, what: str = ""
    ) -> Result:
        """Let time pass until the condition has a true value, and return that. Fail after `within_s`."""
        __tracebackhide__ = True
        deadline_s = self.now_s + within_s
        while not (result := condition()):
            left_s = deadline_s - self.now_s
            if left_s <= 0:
                raise AssertionError(f"waited {within_s:g} s for {what or 'a condition'}\n{self.describe()}")
            # Nothing can change before the next timer.
            quiet_s = self.scheduler.get_next_due_ns() / NS - self.now_s
            self.run_for(min(left_s, max(0.0, quiet_s) + CHECK_S), step_s=step_s)
        return result

    def raise_errors(self) -> None:
        """Raise the first error that the product has logged, or that has ended one of its threads."""
        __tracebackhide__ = True
        errors, self.scheduler.errors = self.scheduler.errors, []
        for error in errors:
            if UNREACHABLE_DATABASE not in str(error):
                error.add_note(
                    f"in a thread of the simulation with the seed {self.seed}, by {self.now_s:.1f} s"
                )
                raise error

    def describe(self) -> str:
        """Return the newest timeline events of each site, and the containers of each machine."""
        lines = [f"seed {self.seed}, after {self.now_s:.1f} s, with only the sweeps {sorted(self.sweeps)}"]
        for site in self.sites:
            lines.append(f"{site.name}:")
            with site:
                for event in reversed(DeploymentEvent.objects.order_by("-pk")[:TIMELINE_LINES]):
                    at_s = (event.at - START).total_seconds()
                    lines.append(f"  {at_s:8.2f} {event.deployment_id[:8]} {event.text}")
            for machine in site.machines:
                state = "up" if machine.is_up else "down"
                lines.append(f"  {machine.name} is {state}, with {list(machine.engine.containers.values())}")
        return "\n".join(lines)

    def close(self) -> None:
        for machine in self.machines:
            machine.close()
        self.scheduler.sleep(CHECK_S)
        for site in self.sites:
            site.database.close()

    @contextmanager
    def _use_steps(self, step_s: float) -> Iterator[None]:
        previous, self.scheduler.step_ns = self.scheduler.step_ns, int(step_s * NS)
        try:
            yield
        finally:
            self.scheduler.step_ns = previous


class _ErrorCollector(logging.Handler):
    """The product catches and logs most errors. In a simulation, each of them fails the test."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(logging.ERROR)
        self._scheduler = scheduler
        self._thread = threading.get_ident()

    def emit(self, record: logging.LogRecord) -> None:
        # asyncio complains about the loops of earlier tests when they are collected.
        if record.thread == self._thread and record.name != "asyncio" and not self._scheduler.process.is_dead:
            error = record.exc_info[1] if record.exc_info else None
            self._scheduler.errors.append(error or AssertionError(f"logged an error: {record.getMessage()}"))


@contextmanager
def simulate_world(seed: object = 0, start: datetime = START) -> Iterator[World]:
    """Give an empty world. The same seed leads to the same run, as long as PYTHONHASHSEED is the same, too."""
    app.loader.import_default_modules()
    load_migrated_image()
    # An earlier world with this seed has given the same ids to other versions.
    load_version_ensemble.cache_clear()
    load_version_allocations.cache_clear()
    scheduler = Scheduler()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=HOME)))
        stack.enter_context(simulate_standard_library(scheduler, start, seed))
        # This default was bound at the import.
        stack.enter_context(patch.dict(HealthCheckRunner.__init__.__kwdefaults__, clock=time.monotonic))
        collector = _ErrorCollector(scheduler)
        logging.root.addHandler(collector)
        stack.callback(logging.root.removeHandler, collector)
        world = World(scheduler, folder, seed)
        stack.callback(world.close)
        yield world
        world.raise_errors()


@cache
def _install_pool(members: tuple[tuple[str, Offer], ...]) -> list[SiteImage]:
    """Install sites, and pool them through real invitations. Copying the result is much faster than repeating this."""
    with simulate_world(members, INSTALLED) as world:
        sites = [
            Site(
                world,
                name,
                offer,
                SiteImage(PrivateKey.generate(), secrets.token_hex(), load_migrated_image()),
            )
            for name, offer in members
        ]
        for site in sites:
            site.install()
        if len(sites) > 1:
            for site in sites:
                site.start()
            for site, other in combinations(sites, 2):
                site.pool_with(other)
            world.run_for(1)
        return [site.save_image() for site in sites]
