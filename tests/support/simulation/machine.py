"""A simulated machine: a node's worker with its real threads, a container engine, and a power switch."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from dmsweb.home import Home
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse
from node.wake import format_node_queue
from node.workers.rules import HOST_VARIABLE
from node.workers.stopping import signal_worker_stop
from tests.support.node.hardware import FACTS, GIB, FixedProbe, make_usage
from tests.support.simulation.engine import Engine
from tests.support.simulation.executor import SimulatedExecutor
from tests.support.simulation.network import SimulatedTransport
from tests.support.simulation.process import ProductProcess, Surroundings
from tests.support.simulation.scheduler import Process
from workers.runtime import lifecycle
from workers.tasks.execute import take_over

if TYPE_CHECKING:
    from tests.support.simulation.site import Site
    from tests.support.simulation.world import World

EXECUTORS = ("docker", "process")
# How long the tasks of a stopping worker have to leave.
STOP_S = 0.1


@dataclass(frozen=True)
class Offer:
    """What a machine offers. It has twice as much. Without cores, it is not onboarded."""

    cores: float = 4
    ram_gib: int = 8
    disk_gib: int = 50
    gpus: int = 0


class Probe(FixedProbe):
    """Reports an idle machine. A test may replace `facts`, and `now`, which is its use."""

    def __init__(self, name: str, offer: Offer) -> None:
        gpus = tuple(
            Gpu(index, "NVIDIA", "A100", f"GPU-{name}-{index}", f"0000:0{index + 1}:00.0", 40 * GIB)
            for index in range(offer.gpus)
        )
        sizes = {
            "cpu_centicores": max(200, int(offer.cores * 200)),
            "ram_bytes": 2 * offer.ram_gib * GIB,
            "disk_bytes": 2 * offer.disk_gib * GIB,
        }
        free = {"disk_used_bytes": GIB, "disk_free_bytes": sizes["disk_bytes"] - GIB}
        super().__init__(make_usage(**sizes, **free, gpus=tuple(map(GpuUse, gpus))))
        self.facts = replace(FACTS, hostname=name, gpus=gpus, **sizes)

    def hardware(self) -> dict[str, Any]:
        return self.facts.document()

    def interfaces(self) -> list[Any]:
        return []


class Machine:
    """Within `with machine:`, the test is one more process on this machine, and can use the ORM and any service."""

    site: Site
    node_id: str

    def __init__(self, world: World, name: str, key: PrivateKey, offer: Offer) -> None:
        self.world, self.name, self.key, self.offer = world, name, key, offer
        self.did = encode_did_key(key.public)
        self.peer_id = key.public.peer_id()
        self.url = f"https://{name}.test"
        self.ip_address = f"192.0.2.{len(world.network.machines) + 1}"
        self.home = Home(world.folder / name)
        self.home.create()
        self.probe = Probe(name, offer)
        self.engine = Engine(world.scheduler, self.home.path("containers"), world.programs)
        self.executors = {executor: SimulatedExecutor(executor, self.engine) for executor in EXECUTORS}
        self.has_power = True
        self._clock_offset_s = 0.0
        self._worker: ProductProcess | None = None
        self._test_process: ProductProcess | None = None
        self._outer_processes: list[Process] = []
        world.network.machines.append(self)

    def __repr__(self) -> str:
        return f"<machine {self.name}>"

    def __enter__(self) -> Self:
        self._test_process = self._test_process or self._create_process()
        self._outer_processes.append(self.world.scheduler.switch_process(self._test_process))
        return self

    def __exit__(self, *_: object) -> None:
        self.world.scheduler.switch_process(self._outer_processes.pop())

    @property
    def is_up(self) -> bool:
        return self._worker is not None

    @property
    def is_frozen(self) -> bool:
        return self._worker is not None and self._worker.is_frozen

    @property
    def queues(self) -> list[str]:
        return [format_node_queue(self.node_id)]

    def start(self, *, is_first: bool = False) -> None:
        """Switch the machine on, and start its processes. They begin to work when the clock runs."""
        assert not self.is_up, f"{self.name} is up"
        self.has_power = True
        self._worker = self._create_process()
        self.spawn("start", partial(self._start_worker, is_first=is_first))

    def crash(self) -> None:
        """Kill all processes, as `kill -9` does. The containers run on."""
        if self._worker:
            self._worker.kill(self.world.scheduler)
            self._worker = None

    def stop(self) -> None:
        """Stop the processes as `./dms down` does. The containers run on."""

        def leave() -> None:
            signal_worker_stop()
            lifecycle.shut_down_node(lifecycle.load_own_node())

        self.spawn("stop", leave)
        self.world.run_for(STOP_S)
        self.crash()

    def switch_off(self) -> None:
        """Cut the power. The containers end, and connections to the machine time out."""
        self.crash()
        self.has_power = False
        self.engine.restart()
        # The lease is valid only until the next boot.
        self.home.path("run", "lease.json").unlink(missing_ok=True)

    def freeze(self) -> None:
        """Halt the processes, as SIGSTOP does. The containers run on."""
        assert self._worker
        self._worker.is_frozen = True

    def thaw(self) -> None:
        assert self._worker
        self.world.scheduler.thaw(self._worker)

    def set_clock_offset(self, seconds: float) -> None:
        """Let the wall clock of this machine be ahead of the true time."""
        self._clock_offset_s = seconds
        for process in filter(None, (self._worker, self._test_process)):
            process.clock_offset_s = seconds

    def spawn(self, name: str, work: Callable[[], object]) -> None:
        """Run `work` in a new thread of the machine's worker."""
        assert self._worker, f"{self.name} is down"
        self.world.scheduler.spawn(self._worker, name, work)

    def runs_worker(self, process: Process) -> bool:
        return process is self._worker

    def close(self) -> None:
        self.switch_off()
        if self._test_process:
            self._test_process.kill(self.world.scheduler)
        for executor in self.executors.values():
            executor.close()

    def _start_worker(self, *, is_first: bool) -> None:
        """Do what the bootsteps of Celery's worker do. At the first start, the sweeps would find nothing."""
        node = lifecycle.load_own_node()
        assert lifecycle.prepare_node_takeover(node)
        if is_first:
            self.site.broker.intercept(take_over.name, times=1, lose=True)
        lifecycle.start_node_threads(node)
        if not is_first:
            self.site.broker.connect(self)

    def _create_process(self) -> ProductProcess:
        environment = {
            "DMS_HOME": str(self.home.root),
            "DMS_ADVERTISE": self.site.url,
            "DMS_NODE_ID": self.node_id,
            HOST_VARIABLE: "" if self is self.site else self.site.did,
        }
        surroundings = Surroundings(
            home=self.home,
            key=self.key,
            environment=environment,
            database=self.site.database,
            cache=self.site.cache,
            send_task=partial(self.site.broker.send_task, self),
            transport=SimulatedTransport(self),
            probe=self.probe,
            executors=self.executors,
        )
        process = ProductProcess(self.name, surroundings)
        process.clock_offset_s = self._clock_offset_s
        return process
