"""The state of a node's firewall, as its row keeps it."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from capabilities.rules.product import DMS

ACCEPT: Final = f"{DMS} machines firewall accept --guests-reach-everything"
COVER: Final = "work that began without the firewall gets it after it has been stopped and started again"


class State(StrEnum):
    """The result of the node's last firewall test."""

    UNPROVED = "unproved"
    HOLDS = "holds"
    FAILS = "fails"
    OFF = "off"  # its worker runs with DMS_FIREWALL=off


@dataclass(frozen=True, slots=True)
class FirewallStatus:
    """The state of a firewall, with `detail`, `hint` and `uncovered` of its proof.

    `accepted`: the owner lets work run without the firewall while that fails.
    """

    state: State = State.UNPROVED
    detail: str = ""
    hint: str = ""
    uncovered: tuple[str, ...] = ()
    accepted: bool = False

    @classmethod
    def parse(cls, document: Mapping[str, Any], *, accepted: bool) -> FirewallStatus:
        """Return the standing of a stored document."""
        return cls(
            State(document.get("state", State.UNPROVED)),
            document.get("detail", ""),
            document.get("hint", ""),
            tuple(document.get("uncovered", ())),
            accepted,
        )

    def document(self) -> dict[str, Any]:
        """Return the members that the node's worker measures."""
        return {
            "state": self.state.value,
            "detail": self.detail,
            "hint": self.hint,
            "uncovered": list(self.uncovered),
        }

    @property
    def absent(self) -> bool:
        """Whether the node is known to guard nothing."""
        return self.state in (State.FAILS, State.OFF)

    @property
    def waived_by_owner(self) -> bool:
        """Whether the firewall fails, and its owner has accepted that."""
        return self.state is State.FAILS and self.accepted

    @property
    def waived(self) -> bool:
        """Whether work runs without the firewall, in spite of the owner's rules."""
        return self.state is State.OFF or self.waived_by_owner

    @property
    def said(self) -> str:
        """The state in a sentence without a full stop."""
        if self.state is State.FAILS:
            return f"the firewall does not hold: {self.detail}"
        return {
            State.UNPROVED: "the machine has not tested its firewall yet",
            State.HOLDS: "the firewall holds",
            State.OFF: "the firewall is off (DMS_FIREWALL)",
        }[self.state]

    @property
    def effect(self) -> str:
        """The consequence of a firewall that is absent, otherwise empty."""
        if self.waived:
            return "guests reach this machine and its network"
        return "the machine declines containers and virtual machines of guests" if self.absent else ""
