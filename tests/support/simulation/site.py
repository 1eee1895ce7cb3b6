"""A simulated site: its host machine, which has the database and the broker, and what people do there."""

import shutil
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from uuid import UUID

from django.core.cache.backends.locmem import LocMemCache
from django.db import OperationalError

from capabilities.key.rules.keys import PrivateKey
from dmsweb.accounts.models import User
from dmsweb.accounts.services import create_user
from dmsweb.setup.steps import create_node_row
from node.actors import invocation
from node.machines.services import hardware
from node.models import Node
from node.peers.rules.invitations import POOL
from tests.support.simulation.broker import Broker
from tests.support.simulation.database import UNREACHABLE_DATABASE, Database, DatabaseImage, is_write
from tests.support.simulation.deployment import DeploymentHandle
from tests.support.simulation.machine import Machine, Offer
from workers.executors.services import record_executors
from workers.runtime.queues import SITE_QUEUES

if TYPE_CHECKING:
    from tests.support.simulation.world import World

ADMIN = "admin"
SECRET_FILE = ("secrets", "site")


@dataclass(frozen=True)
class SiteImage:
    """What a site that is down has stored."""

    key: PrivateKey
    secret: str
    database: DatabaseImage


class Site(Machine):
    def __init__(self, world: World, name: str, offer: Offer, image: SiteImage) -> None:
        super().__init__(world, name, image.key, offer)
        self.site = self
        self.workers: list[Machine] = []
        # While it is false, the statements of the site's processes fail. The test can still read.
        self.has_database = True
        self._writes_until_refusal = 0
        self.database = Database(image.database, self._require_database)
        self.cache = LocMemCache(str(self.home.root), {})
        self.broker = Broker(self, world.create_random(f"broker {name}"))
        self.home.path(*SECRET_FILE).write_text(image.secret)
        self.node_id = self._read_node_id(name)

    @property
    def machines(self) -> list[Machine]:
        return [self, *self.workers]

    @property
    def queues(self) -> list[str]:
        return [*SITE_QUEUES, *super().queues]

    def invoke(self, path: str, /, *, user: str = ADMIN, **payload: Any) -> Any:
        """Invoke a behavior as a user, and return its response. A refusal is raised."""
        with self:
            identity = User.objects.get(username=user).identity
            return invocation.invoke(identity=identity, path=path, payload=payload, source="rest").wire()

    def deploy(self, ensemble: dict[str, Any] | str, **payload: Any) -> DeploymentHandle:
        """Submit an ensemble. `payload` has further fields of the behavior, such as `Name` or `Queue`."""
        response = self.invoke("/dms/node/deployment/new", Ensemble=ensemble, **payload)
        return DeploymentHandle(self, response["EnsembleID"])

    def add_user(self, name: str, **options: Any) -> None:
        with self:
            create_user(name, **options)

    def add_worker(self, name: str, **offer: Any) -> Machine:
        """Add a worker node, and start it. The keywords are those of `Offer`."""
        worker = Machine(self.world, name, PrivateKey.generate(), Offer(**offer))
        worker.site = self
        shutil.copyfile(self.home.path(*SECRET_FILE), worker.home.path(*SECRET_FILE))
        self.workers.append(worker)
        self._register_node(worker)
        self._onboard(worker)
        worker.start(is_first=True)
        return worker

    def lend_to(self, borrower: Site, **payload: Any) -> None:
        """Let another site run work here, through an invitation. `payload` has further fields of the invitation."""
        self.invite(borrower, Can=[POOL], **payload)

    def pool_with(self, other: Site, **payload: Any) -> None:
        """Let each site run work at the other."""
        self.invite(other, Can=[POOL], Want=[POOL], **payload)

    def invite(self, other: Site, **payload: Any) -> None:
        link = self.invoke("/dms/node/peers/invite", **payload)["Link"]
        other.invoke("/dms/node/peers/join", Link=link)

    def start(self, *, is_first: bool = False) -> None:
        self.broker.start()
        super().start(is_first=is_first)
        self.spawn("beat", self.broker.run_beat)

    def crash(self) -> None:
        """Kill all processes of the host, and the broker with its cache. Worker nodes keep the database."""
        super().crash()
        self.broker.stop()
        self.cache.clear()

    def refuse_write(self, number: int) -> None:
        """Let one write of the site's processes fail, as on a full disk. 1 is the next one, and 0 none."""
        self._writes_until_refusal = number

    def install(self) -> None:
        """Write the rows of a first start into the empty database."""
        self._register_node(self)
        self.add_user(ADMIN, admin=True)
        self._onboard(self)

    def save_image(self) -> SiteImage:
        return SiteImage(self.key, self.home.path(*SECRET_FILE).read_text(), self.database.save_image())

    def _register_node(self, machine: Machine) -> None:
        with self:
            create_node_row(machine.key, machine.name)
        machine.node_id = self._read_node_id(machine.name)
        with machine:
            node = Node.objects.get(pk=machine.node_id)
            hardware.record_usage_sample(node)
            hardware.record_hardware_facts(node)
            record_executors(node)

    def _onboard(self, machine: Machine) -> None:
        offer = machine.offer
        if offer.cores:
            sizes = {"cpu": offer.cores, "ram": offer.ram_gib, "disk": offer.disk_gib}
            gpus = {"GPUs": "all"} if offer.gpus else {"NoGPU": True}
            self.invoke("/dms/node/onboarding/onboard", Node=machine.name, **sizes, **gpus)

    def _read_node_id(self, name: str) -> str:
        rows = self.database.query("SELECT id FROM node_node WHERE name = ? AND site = ''", name)
        return str(UUID(rows[0][0])) if rows else ""

    def _require_database(self, sql: str) -> None:
        process = self.world.scheduler.process
        process.raise_if_dead()
        machine = next((machine for machine in self.machines if machine.runs_worker(process)), None)
        if machine is None:
            return
        if not (self.has_database and self.world.network.connects(machine, self)):
            raise OperationalError(UNREACHABLE_DATABASE)
        if self._writes_until_refusal and is_write(sql):
            self._writes_until_refusal -= 1
            if not self._writes_until_refusal:
                raise OperationalError(UNREACHABLE_DATABASE)
