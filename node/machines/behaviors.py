"""Behaviors of the machine: onboarding, resources, hardware."""

from typing import Any, TypedDict

from pydantic import ConfigDict, Field

from node.actors.registry import Call, behavior
from node.actors.rules.message import Message, OnNode
from node.actors.rules.shapes import Shaped
from node.machines.rules import desktop
from node.machines.rules.gpu_state import GpuStatus
from node.machines.rules.gpus import GpuDocument
from node.machines.rules.resources import Resources, ResourcesDocument
from node.machines.services import onboarding
from node.machines.services.gpus import read_gpu_states
from node.machines.services.hardware import load_hardware_facts, require_machine_usage
from node.machines.services.ledger import ledger
from node.profile.rules.preferences import INTERRUPTIBLE, KEEP_AWAKE
from node.profile.services import preferences_set

Number = int | float | str


class CpuOffer(Message):
    """The cores to offer. Other fields of the original's object describe the CPU; they are ignored, since the site
    reads the machine itself."""

    model_config = ConfigDict(extra="ignore")
    cores: Number | None = Field(default=None, description="Number of cores, with up to two decimals.")


class SizeOffer(Message):
    """An amount of memory or disk."""

    model_config = ConfigDict(extra="ignore")
    size: Number | None = Field(default=None, description='GiB, or a text with a unit: "4GiB", "10GB".')


class ResourceOffer(Message):
    """The resources to offer."""

    cpu: CpuOffer = CpuOffer()
    ram: SizeOffer = SizeOffer()
    disk: SizeOffer = SizeOffer()
    gpus: list[dict[str, Any]] = Field(default_factory=list, description="GPUs by identity, each with vram.")


class OnboardingConfig(Message):
    """The OnboardingConfig of the original."""

    onboarded_resources: ResourceOffer = ResourceOffer()


class OnboardRequest(OnNode):
    """The resources to offer, in `Config` or in the fields cpu, ram and disk, which take precedence.

    Anything that is left out stays as it is. In a first offer, it has a default.
    """

    provisional: bool = Field(
        default=False, alias="Provisional", description="The next onboarding counts as the first."
    )
    no_gpu: bool = Field(default=False, alias="NoGPU", description="Offer no GPU.")
    gpus: str = Field(
        default="",
        alias="GPUs",
        description='GPUs as "index:GiB,index:GiB", or "all" for the dedicated ones, as in a first offer.',
    )
    interruptible: bool | None = Field(
        default=None,
        alias="Interruptible",
        description="Guests leave a GPU whenever its owner needs it. The default of a first offer with a screen.",
    )
    keep_awake: bool | None = Field(
        default=None, alias="KeepAwake", description="Block sleep while work runs on mains power."
    )
    config: OnboardingConfig = Field(default=OnboardingConfig(), alias="Config")
    cpu: Number | None = Field(default=None, description="Cores; the same as Config's cpu.cores.")
    ram: Number | None = Field(default=None, description="Memory; the same as Config's ram.size.")
    disk: Number | None = Field(default=None, description="Disk; the same as Config's disk.size.")

    def merge_resources(self) -> dict[str, Any]:
        """Return the original's object; the members cpu, ram and disk take precedence over `Config`."""
        config = self.config.onboarded_resources
        return {
            "cpu": {"cores": config.cpu.cores if self.cpu is None else self.cpu},
            "ram": {"size": config.ram.size if self.ram is None else self.ram},
            "disk": {"size": config.disk.size if self.disk is None else self.disk},
            "gpus": config.gpus,
        }


class Onboarded(TypedDict):
    """The offer of a node; sizes are in bytes."""

    onboarded_resources: ResourcesDocument


class OnboardResponse(Message):
    """The resources that the machine offers now."""

    success: bool
    error: str | None = None
    config: Shaped[Onboarded] | None = Field(default=None, description="onboarded_resources; sizes in bytes.")
    notes: list[str] | None = Field(
        default=None,
        description="Why GPUs are not offered, and what the offer means for the machine's owner.",
    )
    ask_keep_awake: bool | None = Field(
        default=None, description="The machine has a screen, and its owner has not decided on KeepAwake."
    )


class OffboardResponse(Message):
    """Whether the machine was offboarded."""

    success: bool
    error: str | None = None


class OnboardStatusResponse(Message):
    """Whether the machine is onboarded."""

    onboarded: bool
    error: str | None = None


class ResourcesResponse(Message):
    """Resources of the machine: sizes in bytes, clock speed in hertz."""

    ok: bool = Field(alias="OK")
    resources: Shaped[ResourcesDocument] | None = Field(default=None, alias="Resources")
    error: str | None = None


class GpuReport(Message):
    """One card of the machine, and its state."""

    gpu: Shaped[GpuDocument] = Field(alias="GPU")
    status: GpuStatus = Field(alias="Status")
    reason: str = Field(alias="Reason")


class HardwareUsageResponse(ResourcesResponse):
    """The resources that all programs use, and the state of each GPU if there are any."""

    gpus: list[GpuReport] | None = Field(default=None, alias="GPUs")


def _build_resources_response(amount: Resources) -> ResourcesResponse:
    return ResourcesResponse(ok=True, resources=amount.document())


@behavior(
    "/dms/node/onboarding/onboard",
    request=OnboardRequest,
    response=OnboardResponse,
    changes=True,
    audit="offer [{Node:node}|the machine]",
)
def onboard(call: Call, request: OnboardRequest) -> OnboardResponse:
    """Onboard this machine: offer a part of its resources, or change that part."""
    is_first = onboarding.is_first_offer(call.node) and not request.provisional
    amount = onboarding.onboard(
        call,
        request.merge_resources(),
        gpus=request.gpus,
        no_gpu=request.no_gpu,
        provisional=request.provisional,
    )
    facts = load_hardware_facts(call.node)
    choices: dict[str, bool | None] = {}
    if request.interruptible is not None:
        choices[INTERRUPTIBLE] = request.interruptible or None
    elif is_first and amount.gpus and desktop.is_interruptible_by_default(facts, call.node.preferences):
        choices[INTERRUPTIBLE] = True
    if request.keep_awake is not None:
        choices[KEEP_AWAKE] = request.keep_awake
    if choices:
        preferences_set(call, choices, whole=False)
    notes = onboarding.list_gpu_notes(facts, amount)
    notes += desktop.list_desktop_notes(facts, call.node.preferences, amount)
    notes += onboarding.list_firewall_notes(call.node)
    if is_first and onboarding.needs_autostart(call.node):
        notes.append(desktop.AUTOSTART_NOTE)
    return OnboardResponse(
        success=True,
        config={"onboarded_resources": amount.document()},
        notes=notes or None,
        ask_keep_awake=desktop.should_ask_to_keep_awake(facts, call.node.preferences) or None,
    )


@behavior(
    "/dms/node/onboarding/offboard",
    request=OnNode,
    response=OffboardResponse,
    changes=True,
    audit="stop offering [{Node:node}|the machine]",
)
def offboard(call: Call, request: OnNode) -> OffboardResponse:
    """Offboard this machine. Refused, with a list of the allocations, while work runs."""
    onboarding.offboard_machine(call)
    return OffboardResponse(success=True)


@behavior("/dms/node/onboarding/status", request=OnNode, response=OnboardStatusResponse)
def onboarding_status(call: Call, request: OnNode) -> OnboardStatusResponse:
    """Return whether this machine is onboarded."""
    return OnboardStatusResponse(onboarded=onboarding.is_onboarded(call.node))


@behavior("/dms/node/resources/allocated", request=OnNode, response=ResourcesResponse)
def resources_allocated(call: Call, request: OnNode) -> ResourcesResponse:
    """Return the resources of this machine that running allocations use."""
    return _build_resources_response(ledger(call.node).allocated)


@behavior("/dms/node/resources/free", request=OnNode, response=ResourcesResponse)
def resources_free(call: Call, request: OnNode) -> ResourcesResponse:
    """Return the resources that are onboarded and neither committed nor allocated."""
    onboarding.require_onboarded(call.node)
    return _build_resources_response(ledger(call.node).free)


@behavior("/dms/node/resources/onboarded", request=OnNode, response=ResourcesResponse)
def resources_onboarded(call: Call, request: OnNode) -> ResourcesResponse:
    """Return the resources that this machine offers."""
    onboarding.require_onboarded(call.node)
    return _build_resources_response(ledger(call.node).onboarded)


@behavior("/dms/node/hardware/spec", request=OnNode, response=ResourcesResponse)
def hardware_spec(call: Call, request: OnNode) -> ResourcesResponse:
    """Return the hardware of this machine."""
    return _build_resources_response(load_hardware_facts(call.node).to_resources())


@behavior("/dms/node/hardware/usage", request=OnNode, response=HardwareUsageResponse)
def hardware_usage(call: Call, request: OnNode) -> HardwareUsageResponse:
    """Return what all programs on this machine use now."""
    usage = require_machine_usage(call.node)
    gpus = [
        GpuReport(gpu=state.gpu.document(), status=state.status, reason=state.reason)
        for state in read_gpu_states(call.node, usage.gpus)
    ]
    return HardwareUsageResponse(ok=True, resources=usage.used().document(), gpus=gpus or None)
