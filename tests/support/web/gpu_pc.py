"""A typical PC whose GPUs are simulated below the real pynvml."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.plans.plan import plan_placement
from deployments.submission.submitted_file import parse_submitted_file
from node.actors.registry import REGISTRY, Call
from node.machines.services import hardware
from node.models import Node
from tests.support.deployments import factories
from tests.support.gpus.simulation import Simulation
from workers.probes import MachineProbe

if TYPE_CHECKING:
    from tests.support.web.people import People

GIB = 1 << 30


class PcProbe(MachineProbe):
    """Measures the GPUs, and reports 16 threads, 32 GB of memory and a half-full disk beside them."""

    ram_bytes, ram_used_bytes = 31 * GIB, 6 * GIB

    def hardware(self):
        return super().hardware() | {
            "cpu": {"cores": 16},
            "ram": {"size": self.ram_bytes},
            "disk": {"size": 930 * GIB},
        }

    def usage(self):
        return super().usage() | {
            "ram": {"size": self.ram_bytes, "used": self.ram_used_bytes},
            "disk": {"size": 930 * GIB, "used": 480 * GIB, "free": 400 * GIB},
        }


@dataclass
class Pc:
    people: People
    simulation: Simulation
    probe: PcProbe

    @property
    def node(self):
        return Node.objects.get()

    def install(self, machine):
        self.simulation.install(machine)
        self.measure()

    def change_card(self, index, **changes):
        self.simulation.change_card(index, **changes)
        self.measure()

    def measure(self):
        hardware.record_usage_sample(self.node)
        hardware.record_hardware_facts(self.node)

    def invoke(self, path, **payload):
        behavior = REGISTRY.get(path)
        call = Call(invoker=self.people.identity("alice"), node=self.node, now=timezone.now())
        return behavior.handler(call, behavior.request.model_validate(payload)).wire()

    def onboard(self, **choices):
        return self.invoke("/dms/node/onboarding/onboard", **choices)["config"]["onboarded_resources"]

    def list_kinds(self):
        return self.invoke("/dms/node/deployment/plan/machines")["Sites"][0]["Machines"][0]["GPUs"]

    def plan(self, ensemble, part="message"):
        """Return a part of the reason why the ensemble does not fit; empty if it does."""
        result = plan_placement(
            owner=self.people.identity("alice"), node=self.node, ensemble=parse_submitted_file(ensemble)
        )
        return "" if result.placeable else result.reasons[0][part]

    def advance(self, deployment):
        return deployment_advance(deployment.pk)

    def place(self, ensemble, **options):
        deployment = factories.submit_ensemble(self.node, self.people.identity("alice"), ensemble, **options)
        self.advance(deployment)
        return deployment


def make_job(gpus, kind="task", **execution):
    main = factories.make_allocation(
        kind, executor="docker", execution={"type": "docker", "image": "train:1"} | execution
    )
    main["resources"]["gpus"] = gpus
    return factories.make_ensemble({"main": main})


def list_cards(deployment):
    return [gpu.index for gpu in deployment.allocations.get(name="main").resources.gpus]
