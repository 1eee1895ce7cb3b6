"""One life of three pooled sites: commands and faults, drawn from the world's seed."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from capabilities.rules.refusal import Refusal
from deployments.rules import states
from node.profile.rules.preferences import GUEST_HOURS
from tests.simulation.search.referee import Referee
from tests.simulation.search.shop import Shop
from tests.support.simulation.consistency import wait_until_settled
from tests.support.simulation.container import Container
from tests.support.simulation.deployment import DeploymentHandle
from tests.support.simulation.ensembles import make_job
from tests.support.simulation.machine import Machine
from tests.support.simulation.world import World
from workers.executors.base import Cause

# Within a commit, a start, a report, and a lease.
PAUSES_S = (0.01, 0.03, 0.1, 1, 3, 6, 15)
# Shorter and longer than a lease, and than the time after which a machine counts as lost.
OUTAGES_S = (0.5, 8, 25, 35, 55)
# A job outlasts the lease of its launch, so it cannot complete unnoticed and then be placed again.
JOB_S = 30
DEADLINE_S = 60
LATE_HOURS = {"zone": "UTC", "open": [{"from": "23:58", "to": "23:59"}]}
WEATHERS = (
    {},
    {"loss": 0.1, "repeats": 0.2, "max_delay_s": 2},
    {"loss": 0.4, "repeats": 0.5, "max_delay_s": 8},
)
ENDS = ((0, Cause.COMPLETED), (1, Cause.EXIT_CODE), (137, Cause.OOM_KILLED), (1, Cause.GPU_FAILED))


class Life:
    """`story` has what has happened, for the message of a failure."""

    def __init__(self, world: World, referee: Referee) -> None:
        self.story: list[str] = []
        self._world, self._referee = world, referee
        self._random = world.create_random("life")
        world.programs |= {"crashing": lambda container: 1, "unhealthy": _run_unhealthy}
        # Most work goes to other sites, where more can go wrong. Not every machine has room for two versions.
        self._home, near, _ = world.add_pool(home={"cores": 1}, near={"cores": 2}, far={"cores": 4})
        if self._random.random() < 0.5:
            self._random.choice([self._home, near]).add_worker("worker", cores=3)
        for machine in world.machines:
            machine.engine.missing_images.add("missing")
            machine.engine.pull_s = self._random.choice([0, 2])
        self._busy: set[Machine] = set()
        self._jobs: list[DeploymentHandle] = []
        self._version = Shop.draw_first(self._random)
        self._shops = [self._home.deploy(self._version.build_ensemble(), Name="shop", Queue=True)]

    @property
    def _shop(self) -> DeploymentHandle:
        return self._shops[-1]

    def live(self, steps: int) -> None:
        weights = {
            self._apply_version: 6,
            self._promote_or_cancel: 1,
            self._replace_deployment: 1,
            self._move_deployment: 1,
            self._stop_or_start_deployment: 2,
            self._stop_or_restart_allocation: 2,
            self._submit_job: 2,
            self._end_program: 2,
            self._change_weather: 2,
            self._crash_machine: 2,
            self._switch_machine_off: 2,
            self._freeze_machine: 1,
            self._cut_machine_off: 3,
            self._take_machine_back: 2,
            self._disturb_engine: 2,
            self._disturb_site: 2,
        }
        # Otherwise most faults would hit a launch.
        if self._random.random() < 0.7:
            self._shop.wait_for("Running")
        for step in self._random.choices(list(weights), list(weights.values()), k=steps):
            self._world.run_for(self._random.choice(PAUSES_S))
            self._referee.check()
            with suppress(Refusal):
                step()
            if self._shop.status in states.TERMINAL and self._random.random() < 0.5:
                with suppress(Refusal):
                    self._submit_version(self._version.without_flaws())
        self._end_faults()
        self._check_outcome()

    def _tell(self, text: str) -> None:
        self.story.append(f"{self._world.now_s:8.2f} {text}")

    def _command(self, behavior: str, **payload: object) -> dict:
        if not self._home.is_up or self._home.is_frozen:
            raise Refusal("site_down", "nobody answers")
        self._tell(f"{behavior} {payload}")
        return self._home.invoke(f"/dms/node/{behavior}", **payload)

    def _apply_version(self) -> None:
        self._submit_version(self._version.draw_next(self._random))

    def _submit_version(self, version: Shop) -> None:
        self._command(
            "deployment/update",
            EnsembleID=self._shop.id,
            Ensemble=version.build_ensemble(),
            Canary=self._random.choice([0, 0, 1]) if "api" in version.releases else 0,
            DeadlineSeconds=DEADLINE_S,
        )
        self._version = version

    def _promote_or_cancel(self) -> None:
        self._command(f"deployment/update/{self._random.choice(['promote', 'cancel'])}", ID=self._shop.id)

    def _replace_deployment(self) -> None:
        version = self._version.draw_next(self._random)
        response = self._command(
            "deployment/new",
            Ensemble=version.build_ensemble(),
            Name="shop",
            Replace=True,
            DeadlineSeconds=DEADLINE_S,
        )
        self._shops.append(DeploymentHandle(self._home, response["EnsembleID"]))
        self._version = version

    def _move_deployment(self) -> None:
        target = self._random.choice(self._world.machines)
        self._command("deployment/move", ID=self._shop.id, To=target.name, DeadlineSeconds=DEADLINE_S)

    def _stop_or_start_deployment(self) -> None:
        if self._shop.status in states.TERMINAL:
            self._command("deployment/start", ID=self._shop.id, DeadlineSeconds=DEADLINE_S)
        else:
            self._command("deployment/shutdown", ID=self._shop.id)

    def _stop_or_restart_allocation(self) -> None:
        name = self._random.choice([instance.name for instance in self._shop.instances] or ["web"])
        verb = self._random.choice(["stop", "restart"])
        self._command(f"allocation/{verb}", ID=self._shop.id, AllocationName=name)

    def _submit_job(self) -> None:
        response = self._command("deployment/new", Ensemble=make_job(f"sleep {JOB_S}", cores=0.5), Queue=True)
        self._jobs.append(DeploymentHandle(self._home, response["EnsembleID"]))

    def _end_program(self) -> None:
        if running := self._shop.running:
            container, end = self._random.choice(running), self._random.choice(ENDS)
            self._tell(f"{container.request.allocation_id[64:]} ends: {end}")
            container.exit(*end)

    def _change_weather(self) -> None:
        weather = self._random.choice(WEATHERS)
        self._tell(f"messages and wake-ups: {weather}")
        for faults in (self._world.network, *(site.broker for site in self._world.sites)):
            faults.disturb(**weather)

    def _crash_machine(self) -> None:
        self._disturb_machine("crashes", lambda machine: machine.crash(), lambda machine: machine.start())

    def _switch_machine_off(self) -> None:
        self._disturb_machine("is off", lambda machine: machine.switch_off(), lambda machine: machine.start())

    def _freeze_machine(self) -> None:
        self._disturb_machine("hangs", Machine.freeze, Machine.thaw)

    def _cut_machine_off(self) -> None:
        network = self._world.network
        self._disturb_machine("is cut off", network.partition, network.heal, keeps_leases=True)

    def _take_machine_back(self) -> None:
        def set_hours(hours: dict | None, machine: Machine) -> None:
            preferences = {"Node": machine.name, "Preferences": {GUEST_HOURS: hours}}
            machine.site.invoke("/dms/node/preferences/set", **preferences)

        def drain(is_drained: bool, machine: Machine) -> None:
            notice = {"NoticeSeconds": 10} if is_drained else {}
            machine.site.invoke("/dms/node/drain", Node=machine.name, Drain=is_drained, **notice)

        what, begin, end = self._random.choice(
            [
                ("is closed to guests", partial(set_hours, LATE_HOURS), partial(set_hours, None)),
                ("is drained", partial(drain, True), partial(drain, False)),
            ]
        )
        self._disturb_machine(what, begin, end, keeps_leases=True)

    def _disturb_engine(self) -> None:
        def set_away(is_away: bool, machine: Machine) -> None:
            machine.engine.is_away = is_away

        machine = self._choose_machine()
        call = self._random.choice(["prepare", "start", "create", "stop", "remove", "inspect"])
        match self._random.choice(["away", "restart", "answer"]):
            case "away":
                self._disturb_machine("has no engine", partial(set_away, True), partial(set_away, False))
            case "restart":
                self._tell(f"the engine of {machine.name} restarts")
                machine.engine.restart()
            case "answer":
                self._tell(f"the engine of {machine.name} loses its next answer to {call}")
                machine.engine.lose_next_answer(call)

    def _disturb_site(self) -> None:
        site, number = self._random.choice(self._world.sites), self._random.randint(1, 20)
        self._tell(f"the database of {site.name} refuses write {number}")
        site.refuse_write(number)

    def _choose_machine(self) -> Machine:
        """Prefer the machines that have work."""
        return self._random.choice([*self._world.machines, *self._shop.machines, *self._shop.machines])

    def _disturb_machine(
        self,
        what: str,
        begin: Callable[[Machine], object],
        end: Callable[[Machine], object],
        *,
        keeps_leases: bool = False,
    ) -> None:
        """Begin a fault, which ends by itself while the life goes on."""
        machine, seconds = self._choose_machine(), self._random.choice(OUTAGES_S)
        if machine in self._busy:
            return
        self._tell(f"{machine.name} {what} for {seconds} s")
        begin(machine)
        self._busy.add(machine)
        if not keeps_leases:
            self._referee.record_outage(machine, seconds)

        def end_later() -> None:
            time.sleep(seconds)
            end(machine)
            self._busy.remove(machine)

        self._world.spawn(end_later)

    def _end_faults(self) -> None:
        self._world.run_until(lambda: not self._busy)
        self._tell("all faults have ended")
        self._world.network.disturb()
        for site in self._world.sites:
            site.broker.disturb()
            site.refuse_write(0)
        for machine in self._world.machines:
            machine.engine.clear_faults()

    def _check_outcome(self) -> None:
        """Everything settles, no job is lost or completes twice, and a last stop leaves nothing behind."""
        wait_until_settled(self._world)
        for job in self._jobs:
            job.wait_for("Completed", "Failed", within_s=600)
            self._check_job(job)
        self._tell("everything is stopped")
        for shop in self._shops:
            assert shop.status, "an accepted deployment is lost"
            if shop.status not in states.TERMINAL:
                shop.stop()
        wait_until_settled(self._world)
        assert not any(machine.engine.running for machine in self._world.machines)
        self._referee.check()

    def _check_job(self, job: DeploymentHandle) -> None:
        completions = [
            container
            for machine in self._world.machines
            for container in machine.engine.history
            if container in job.containers
            and container.execution.cause is Cause.COMPLETED
            and self._referee.has_kept_leases(machine, container.ended_at_s)
        ]
        assert len(completions) <= 1, f"a job has completed twice: {completions}"
        assert job.row.outcome == "completed", f"a job is {job.row.outcome}: {job.row.reason}"
        assert any(container.execution.cause is Cause.COMPLETED for container in job.containers)


def _run_unhealthy(container: Container) -> None:
    container.is_healthy = False
    time.sleep(math.inf)
