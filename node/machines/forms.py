"""The onboarding form, with fields in the units people use and the limits beside them."""

from collections.abc import Iterable
from decimal import Decimal
from typing import Any

from django import forms

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from capabilities.rules.units import GIB
from node.machines.rules import desktop
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import HardwareFacts, MachineUsage
from node.machines.rules.quantities import format_byte_size
from node.machines.services.hardware import usage_of
from node.machines.services.onboarding import find_base_offer, is_first_offer
from node.models import Node
from node.pages.forms import BehaviorForm
from node.pages.rules.formats import format_core_number, format_gib
from node.profile.rules.preferences import INTERRUPTIBLE, KEEP_AWAKE, is_interruptible
from node.selectors import format_node_option

# How the paths in a refusal's reasons map to fields.
_FIELDS = (
    ("cpu", "cpu"),
    ("core", "cpu"),
    ("ram", "ram"),
    ("memory", "ram"),
    ("disk", "disk"),
    ("gpu", "gpus"),
)


class OnboardForm(BehaviorForm):
    """The resources of the machine that deployments may use."""

    cpu = forms.DecimalField(label="CPU", min_value=Decimal("0.01"), decimal_places=2, max_digits=8)
    ram = forms.DecimalField(label="Memory", min_value=Decimal("0.01"), decimal_places=2, max_digits=12)
    disk = forms.DecimalField(label="Disk", min_value=Decimal("0.01"), decimal_places=2, max_digits=12)
    gpus = forms.MultipleChoiceField(label="GPUs", required=False, widget=forms.CheckboxSelectMultiple)
    interruptible = forms.BooleanField(
        label="I also use this machine myself",
        required=False,
        help_text="Guests leave a GPU when your games, programs or deployments need it, and return when it is quiet.",
    )
    keep_awake = forms.BooleanField(
        label="Keep this machine awake while work runs", required=False, help_text=desktop.KEEP_AWAKE_EFFECT
    )

    units = {"cpu": "cores", "ram": "GiB", "disk": "GiB"}

    def __init__(self, *args: Any, node: Node, **kwargs: Any) -> None:
        self.option = format_node_option(node)
        self.facts = HardwareFacts.parse(node.hardware)
        usage = usage_of(node)
        # Before the first measurement, all of the machine counts as free.
        unused = MachineUsage(ram_bytes=self.facts.ram_bytes, disk_free_bytes=self.facts.disk_bytes)
        self.base = find_base_offer(
            getattr(node, "onboarding", None), self.facts, MachineUsage.parse(usage) if usage else unused
        )
        self.is_first = is_first_offer(node)
        kwargs.setdefault("initial", self._build_initial_values() | self._build_initial_switches(node))
        super().__init__(*args, **kwargs)
        self.fields["gpus"].choices = [(str(gpu.index), _format_gpu_label(gpu)) for gpu in self.facts.gpus]  # type: ignore[attr-defined]
        self.hints = {
            "cpu": f"{NUMBERS.onboard_min_cores} to {format_core_number(self.facts.cpu_centicores)} cores",
            "ram": _describe_memory_range(self.facts.ram_bytes),
            "disk": _describe_disk_range(node),
        }

    def _build_initial_values(self) -> dict[str, Any]:
        offered = self.facts.dedicated_gpus if self.base.gpus is None else self.base.gpus
        identities = {gpu.identity for gpu in offered}
        return {
            "cpu": format_core_number(self.base.cpu_centicores),
            "ram": _convert_to_gib(self.base.ram_bytes),
            "disk": _convert_to_gib(self.base.disk_bytes),
            "gpus": [str(gpu.index) for gpu in self.facts.gpus if gpu.identity in identities],
        }

    def _build_initial_switches(self, node: Node) -> dict[str, bool]:
        by_default = self.is_first and desktop.is_interruptible_by_default(self.facts, node.preferences)
        return {
            INTERRUPTIBLE: by_default or is_interruptible(node.preferences),
            KEEP_AWAKE: node.preferences.get(
                KEEP_AWAKE, self.is_first and desktop.can_keep_awake(self.facts)
            ),
        }

    def list_switches(self) -> list[forms.BoundField]:
        """Return the checkboxes that apply to this machine."""
        applies = {INTERRUPTIBLE: bool(self.facts.gpus), KEEP_AWAKE: desktop.can_keep_awake(self.facts)}
        return [self[name] for name in applies if applies[name]]

    def payload(self) -> dict[str, Any]:
        """Return the request of the onboard behavior. It leaves out unchanged sizes, which the fields have rounded."""
        data = self.cleaned_data
        sizes: dict[str, object] = {
            name: f"{data[name]}GiB" for name in ("ram", "disk") if name in self.changed_data
        }
        request = {"cpu": float(data["cpu"]), **sizes}
        if INTERRUPTIBLE in self.changed_data and self.facts.gpus:
            request["Interruptible"] = data[INTERRUPTIBLE]
        if desktop.can_keep_awake(self.facts):
            request["KeepAwake"] = data[KEEP_AWAKE]
        if "gpus" not in self.changed_data:
            return request
        return {**request, "NoGPU": not data["gpus"], "GPUs": self._format_gpus(data["gpus"])}

    def command(self) -> str:
        """Return the command line for what the form does."""
        values = {name: self[name].value() or "…" for name in self.units}
        gpus = self._format_gpus(self["gpus"].value() or [])
        tail = f"--gpus {gpus}" if gpus else "--no-gpu"
        if self[INTERRUPTIBLE].value():
            tail += " --interruptible"
        elif self.facts.gpus and self[INTERRUPTIBLE].initial:
            tail += " --not-interruptible"
        if desktop.can_keep_awake(self.facts):
            tail += " --keep-awake" if self[KEEP_AWAKE].value() else " --no-keep-awake"
        return (
            f"{DMS} machines onboard{self.option} --cpu {values['cpu']} "
            f"--ram {values['ram']}GiB --disk {values['disk']}GiB {tail}"
        )

    def _format_gpus(self, indexes: list[str]) -> str:
        """Return the chosen cards as `index:size` pairs. One that is offered in part keeps that part."""
        in_part = (gpu for gpu in self.base.gpus or () if not gpu.is_offered_whole)
        sizes = {gpu.identity: f":{gpu.vram_bytes}B" for gpu in in_part}
        chosen = (gpu for gpu in self.facts.gpus if str(gpu.index) in indexes)
        return ",".join(f"{gpu.index}{sizes.get(gpu.identity, '')}" for gpu in chosen)

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the resource that the path or the check of a reason names."""
        where = f"{reason.path} {reason.check}".lower()
        return next((name for word, name in _FIELDS if word in where), None)

    def rows(self) -> Iterable[dict[str, Any]]:
        """Return the amounts as the template draws them."""
        for name, unit in self.units.items():
            yield {"field": self[name], "unit": unit, "hint": self.hints[name]}


def _convert_to_gib(value: int) -> Decimal:
    return Decimal(f"{value / GIB:.2f}".rstrip("0").rstrip("."))


def _describe_disk_range(node: Node) -> str:
    minimum = f"at least {format_gib(NUMBERS.onboard_min_disk_bytes)} GiB"
    usage = usage_of(node)
    free = (
        f"the {format_byte_size(MachineUsage.parse(usage).disk_free_bytes)} that are" if usage else "what is"
    )
    return f"{minimum}, at most {NUMBERS.onboard_max_percent} % of {free} free"


def _describe_memory_range(total: int) -> str:
    # Rounded inwards, so that both shown limits are accepted.
    low = format_byte_size(-(-total * NUMBERS.onboard_min_percent // 100), up=True)
    high = format_byte_size(total * NUMBERS.onboard_max_percent // 100)
    return f"{low} to {high} of {format_byte_size(total)}"


def _format_gpu_label(gpu: Gpu) -> str:
    detail = "integrated graphics" if gpu.traits.integrated else f"{format_gib(gpu.vram_bytes)} GiB"
    return f"GPU {gpu.index}: {gpu.model} ({detail})"
