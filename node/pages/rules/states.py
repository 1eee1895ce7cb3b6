"""The one table of states and actions: the word, icon and colour of each.

Pages, the admin, the command line and charts take their words from here, so this module imports no Django. The API
and `--json` keep the stored names. Several stored names may share a word, and their case does not matter.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

Colour = Literal["grey", "blue", "green", "orange", "red", "teal"]


@dataclass(frozen=True, slots=True)
class StateDisplay:
    """A state as people see it. `icon` names a Tabler icon."""

    word: str
    icon: str
    colour: Colour

    @property
    def moving(self) -> bool:
        """Whether the state is about to change by itself."""
        return self.icon == "loader-2"


@dataclass(frozen=True, slots=True)
class ActionDisplay:
    """An action as people see it: `word` is on its button, and `done` follows the name of what it acted on."""

    word: str
    icon: str
    done: str


# A row has the word, the icon, the colour, and the stored names that differ from the word.
_ROWS: Final[tuple[tuple[str, str, Colour, tuple[str, ...]], ...]] = (
    # Deployments, their services and tasks, and their versions.
    ("Waiting", "clock", "grey", ("queued", "wanted")),
    ("Scheduled", "clock", "grey", ()),
    ("Stopped", "player-stop", "grey", ("terminated",)),
    ("Sleeping", "moon", "grey", ()),
    ("Paused", "player-pause", "grey", ("halted",)),
    ("Evicted", "player-pause", "grey", ()),
    ("Stopped by lender", "player-stop", "grey", ("stopped_by_lender",)),
    ("Agreement ended", "circle-dashed", "grey", ("agreement_ended",)),
    ("Cancelled", "player-stop", "grey", ()),
    ("Standby", "circle-dashed", "grey", ()),
    ("Ended", "circle-dashed", "grey", ()),
    ("Finding a machine", "loader-2", "blue", ("preparing", "committing")),
    ("Starting", "loader-2", "blue", ("provisioning", "pending", "allocating", "pulling")),
    ("Updating", "loader-2", "blue", ("rolling",)),
    ("Stopping", "loader-2", "blue", ("shuttingdown", "reverting")),
    ("Running", "circle-check", "green", ("up",)),
    ("Finished", "circle-check", "green", ("completed",)),
    ("Healthy", "circle-check", "green", ()),
    ("Restarting", "refresh", "orange", ()),
    ("Not answering", "alert-triangle", "orange", ("node lost", "site lost", "not_answering")),
    ("Unhealthy", "alert-triangle", "orange", ()),
    ("Stop not confirmed", "alert-triangle", "orange", ("unconfirmed",)),
    ("Failed", "circle-x", "red", ()),
    # Runs of a schedule that have no deployment.
    ("Skipped", "minus", "grey", ()),
    ("Missed", "alert-triangle", "orange", ()),
    ("Started", "check", "grey", ()),
    # The effects of a change on a service.
    ("Draft", "edit", "grey", ()),
    ("Stays", "check", "grey", ()),
    ("New", "plus", "green", ()),
    ("Changed", "refresh", "blue", ()),
    ("Replaced, no gap", "refresh", "blue", ()),
    ("Replaced, with a gap", "alert-triangle", "orange", ()),
    ("Removed", "minus", "red", ()),
    ("Done", "circle-check", "green", ()),
    # Calls of hooks.
    ("Applying", "loader-2", "blue", ()),
    ("Applied", "circle-check", "green", ()),
    ("No change", "check", "grey", ("unchanged",)),
    ("Ignored", "circle-dashed", "grey", ()),
    # Machines, and what they hold.
    ("Ready", "circle-check", "green", ()),
    ("Full", "clock", "orange", ()),
    ("Takes no work", "circle-dashed", "grey", ("declines",)),
    ("Lending", "circle-check", "green", ()),
    ("Not offered", "circle-dashed", "grey", ("not onboarded",)),
    ("Draining", "alert-triangle", "orange", ()),
    ("Drained", "circle-dashed", "grey", ()),
    ("Offline", "circle-dashed", "grey", ()),
    ("Available", "circle-check", "green", ()),
    ("Unavailable", "circle-dashed", "grey", ()),
    ("Reserved", "loader-2", "blue", ("committed",)),
    ("In use", "circle-check", "green", ("allocated",)),
    # GPUs.
    ("Free", "circle-check", "green", ()),
    ("Held by work", "player-play", "blue", ("held",)),
    ("Used by its owner", "clock", "orange", ("used_by_owner",)),
    ("Faulty", "circle-x", "red", ()),
    # Firewalls.
    ("Not tested yet", "clock", "grey", ("unproved",)),
    ("Holds", "circle-check", "green", ()),
    ("Does not hold", "circle-x", "red", ("fails",)),
    ("Off", "circle-dashed", "grey", ()),
    # Bids.
    ("Offered", "loader-2", "blue", ()),
    ("Chosen", "circle-check", "green", ("won",)),
    ("Not chosen", "circle-dashed", "grey", ("lost", "not taken")),
    ("No bid", "circle-dashed", "grey", ()),
    # Other sites, invitations and messages.
    ("Online", "circle-check", "green", ("reachable",)),
    ("Unreachable", "alert-triangle", "orange", ()),
    ("Left", "circle-dashed", "grey", ()),
    ("Gone", "circle-x", "red", ()),
    ("Banned", "circle-x", "red", ()),
    ("Blocked", "circle-x", "red", ()),
    ("Delivered", "circle-check", "green", ()),
    ("Undelivered", "circle-x", "red", ()),
    ("Used", "circle-check", "green", ()),
    ("Ending", "alert-triangle", "orange", ()),
    # The ways of a private network.
    ("Direct", "circle-check", "green", ()),
    ("Relayed", "arrows-exchange", "green", ()),
    ("Connecting", "loader-2", "blue", ()),
    ("No way", "circle-x", "red", ()),
    ("Connected", "circle-check", "green", ()),
    ("Not connected", "circle-dashed", "grey", ()),
    # Contracts and statements.
    ("Proposed", "clock", "grey", ()),
    ("Accepted", "check", "grey", ()),
    ("Settled", "circle-check", "green", ()),
    ("Being signed", "loader-2", "blue", ("due", "unsigned")),
    ("Unpaid", "clock", "orange", ()),
    ("Marked as paid", "clock", "grey", ("marked",)),
    ("Paid", "circle-check", "green", ()),
    ("Nothing due", "check", "grey", ("nothing_due",)),
    # Rights.
    ("Allowed", "circle-check", "green", ()),
    ("Active", "circle-check", "green", ()),
    ("In force", "circle-check", "green", ()),
    ("Ends soon", "alert-triangle", "orange", ()),
    ("Refused", "circle-x", "red", ()),
    ("Revoked", "circle-x", "red", ()),
    ("Expired", "circle-x", "red", ()),
    ("Void", "circle-x", "red", ()),
)

STATES: Final[Mapping[str, StateDisplay]] = {
    name: StateDisplay(word, icon, colour)
    for word, icon, colour, names in _ROWS
    for name in (word.lower(), *names)
}

NOT_ANSWERING: Final = "not_answering"
# The status Failed also covers work that somebody else has ended. People see these states, by the reason's code.
FAILURES_SHOWN_APART: Final[Mapping[str, str]] = {
    "stopped_by_lender": "stopped_by_lender",
    "ended_with_agreement": "agreement_ended",
    "site_agreement_ended": "agreement_ended",
    "guest_agreement_ended": "agreement_ended",
}

ACTIONS: Final[Mapping[str, ActionDisplay]] = {
    "deploy": ActionDisplay("Deploy", "rocket", "is deployed"),
    "open": ActionDisplay("Open", "external-link", "is open"),
    "results": ActionDisplay("Download results", "download", "has given its results"),
    "start": ActionDisplay("Start", "player-play", "is starting"),
    "stop": ActionDisplay("Stop", "player-stop", "is stopping"),
    "restart": ActionDisplay("Restart", "refresh", "is restarting"),
    "change": ActionDisplay("Change", "edit", "is updating"),
    "rollback": ActionDisplay("Roll back", "refresh", "is going back"),
    "move": ActionDisplay("Move", "arrow-right", "is moving"),
    "share": ActionDisplay("Share", "user-plus", "is shared"),
    "delete": ActionDisplay("Delete", "trash", "is deleted"),
    "onboard": ActionDisplay("Offer this machine", "plug", "is offered"),
    "offboard": ActionDisplay("Stop offering", "plug-connected-x", "is no longer offered"),
    "drain": ActionDisplay("Drain", "player-pause", "is draining"),
    "resume": ActionDisplay("Take work again", "player-play", "takes work again"),
}


def get_state_display(name: str) -> StateDisplay:
    """Return how people see the stored state `name`. A name that the table lacks is grey, and is its own word."""
    return STATES.get(name.lower()) or StateDisplay(name[:1].upper() + name[1:], "circle-dashed", "grey")


def get_state_label(name: str) -> str:
    """Return the word for the stored state `name`."""
    return get_state_display(name).word


def derive_display_state(
    status: str,
    outcome: str = "",
    *,
    queued: bool = False,
    asleep: bool = False,
    reason_code: str | None = None,
) -> str:
    """Return the stored name that says most about a deployment: its status may hide a wait or a stop."""
    if queued and status == "Running":
        # Only this site waits. The work may well run, unless its site has ended the agreement.
        return FAILURES_SHOWN_APART.get(reason_code or "", NOT_ANSWERING)
    if queued and status in ("Preparing", "Updating"):
        return "queued"
    if status == "Failed":
        return FAILURES_SHOWN_APART.get(reason_code or "", status)
    if outcome == "stopped" and asleep:
        return "sleeping"
    return outcome if status == "Completed" and outcome not in ("", "completed") else status


def get_deployment_state_label(
    status: str,
    outcome: str = "",
    *,
    queued: bool = False,
    asleep: bool = False,
    reason_code: str | None = None,
) -> str:
    """Return the word for a deployment with this status and outcome."""
    return get_state_label(
        derive_display_state(status, outcome, queued=queued, asleep=asleep, reason_code=reason_code)
    )


def derive_site_state(state: str, *, offline: bool, agreement_ended: bool) -> str:
    """Return the stored name that says most about another site: its state only says whether it answers."""
    if agreement_ended and state != "blocked":
        return "agreement_ended"
    return "offline" if offline else state
