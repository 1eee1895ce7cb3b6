"""The events of a deployment's private network."""

from datetime import datetime
from enum import StrEnum

from capabilities.rules.statements import Statement, statement


class DisconnectCause(StrEnum):
    """Why a computer leaves a private network."""

    REQUESTED = "requested"
    DEPLOYMENT_ENDED = "deployment_ended"
    EXPIRED = "expired"
    RIGHT_LOST = "right_lost"
    REVOKED = "revoked"


@statement("computer_connected", "{actor} connected the computer {computer} to the private network")
class ComputerConnected(Statement):
    """A person's computer has joined the private network."""

    computer: str
    actor: str


@statement("computer_disconnected")
class ComputerDisconnected(Statement):
    """A person's computer has left the private network. Only a request has an `actor`."""

    computer: str
    person: str
    cause: DisconnectCause
    actor: str = ""

    def describe(self) -> str:
        reasons = {
            DisconnectCause.REQUESTED: f"{self.actor} asked for it",
            DisconnectCause.DEPLOYMENT_ENDED: "the deployment has ended",
            DisconnectCause.EXPIRED: "its time is over",
            DisconnectCause.RIGHT_LOST: f"{self.person} may no longer use the deployment",
            DisconnectCause.REVOKED: "the API token that connected it is revoked",
        }
        return f"the computer {self.computer} of {self.person} is disconnected: {reasons[self.cause]}"


@statement("outside_private_network", "not in the private network: {problem}")
class OutsidePrivateNetwork(Statement):
    """A machine cannot join the private network. `problem` is the message of the check that has failed."""

    problem: str


@statement("private_network_incomplete", "starting without the whole private network: {problem}")
class PrivateNetworkIncomplete(Statement):
    """Services no longer wait for the missing part of the private network, which `problem` names."""

    problem: str


@statement("network_link_lost", "no way between {left} and {right} since {since:%H:%M:%S} UTC")
class NetworkLinkLost(Statement):
    """Two members of the private network have not reached each other for some time."""

    left: str
    right: str
    since: datetime


@statement("network_link_restored", "{left} and {right} reach each other again")
class NetworkLinkRestored(Statement):
    """Two members of the private network reach each other again."""

    left: str
    right: str
