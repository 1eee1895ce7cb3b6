"""Behaviors that list, give and withdraw allowances.

Their paths are not below /dms/node, because operators may hold all of that path, and an allowance can give every right
on the machine.
"""

from typing import Annotated

from pydantic import Field

from capabilities.services import authorize
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message, OnNode
from node.allowances.rules import ALLOWANCES
from node.allowances.services import give_allowances, list_visible_allowances, withdraw_allowances
from node.models import Allowance

GIVE = "/dms/allowance/give"


class AllowanceRequest(OnNode):
    """An allowance and whom it is for."""

    allowance: str = Field(alias="Allowance", max_length=40, description=f"One of {', '.join(ALLOWANCES)}.")
    path: str = Field(
        "",
        alias="Path",
        max_length=600,
        description="With devices: the only device, such as /dev/dri; empty: all. "
        "With images: the only image, such as thesis:1. "
        "With host_paths: the only path that may be mounted, such as /srv/media, or /srv/media:ro for "
        "reading. Empty: all paths.",
    )
    whom: list[str] = Field(
        default_factory=list,
        alias="For",
        max_length=100,
        description="Names or DIDs of people, ORGANISATION/TEAM, or everybody (includes guests). "
        "Empty: the caller, or everybody for an allowance that only guests need.",
    )
    more: list[Annotated[str, Field(max_length=640)]] = Field(
        default_factory=list,
        alias="More",
        max_length=1000,
        description="Further allowances, each as NAME or as NAME PATH. If one is invalid, nothing changes.",
    )

    def list_names_and_paths(self) -> list[tuple[str, str]]:
        """Return name and path of each allowance."""
        return [(self.allowance, self.path), *(allowance.partition(" ")[::2] for allowance in self.more)]


class AllowanceItem(Message):
    """One allowance of the node."""

    allowance: str = Field(alias="Allowance")
    path: str = Field(alias="Path", description="The only path, device or image. Empty: all of them.")
    whom: str = Field(alias="For", description="A person's name, ORGANISATION/TEAM, or everybody.")
    did: str = Field(alias="DID", description="DID of the person; empty for a team and for everybody.")
    given_by: str = Field(alias="GivenBy")
    given_at: str = Field(alias="GivenAt")


class AllowancesResponse(Message):
    """The allowances of a node: all of them for callers who may give allowances, for others only their own."""

    node: str = Field(alias="Node")
    allowances: list[AllowanceItem] = Field(alias="Allowances")
    known: dict[str, str] = Field(
        alias="Known", description="Every allowance that exists, with what it lets a workload do."
    )


def _build_allowances_response(call: Call) -> AllowancesResponse:
    rows = list_visible_allowances(call.node, call.invoker, every=authorize(call.invoker, GIVE).allowed)
    return AllowancesResponse(
        node=call.node.name,
        known={name: meaning.lets for name, meaning in ALLOWANCES.items()},
        allowances=[_build_allowance_item(row) for row in rows],
    )


def _build_allowance_item(row: Allowance) -> AllowanceItem:
    return AllowanceItem(
        allowance=row.name,
        path=row.path,
        whom=row.whom,
        did=row.person.did if row.person else "",
        given_by=str(row.given_by or ""),
        given_at=row.given_at.isoformat(),
    )


@behavior("/dms/allowance/list", request=OnNode, response=AllowancesResponse)
def allowances_list(call: Call, request: OnNode) -> AllowancesResponse:
    """List the allowances of this node and whom they are for."""
    return _build_allowances_response(call)


@behavior(
    GIVE,
    request=AllowanceRequest,
    response=AllowancesResponse,
    changes=True,
    audit="allow {Allowance}[ {Path}][, {More}][ on {Node:node}]",
)
def handle_allowance_give(call: Call, request: AllowanceRequest) -> AllowancesResponse:
    """Give an allowance to people, teams or everybody."""
    give_allowances(call, request.list_names_and_paths(), request.whom)
    return _build_allowances_response(call)


@behavior(
    "/dms/allowance/withdraw",
    request=AllowanceRequest,
    response=AllowancesResponse,
    changes=True,
    audit="withdraw the allowance {Allowance}[ {Path}][, {More}][ on {Node:node}]",
)
def handle_allowance_withdraw(call: Call, request: AllowanceRequest) -> AllowancesResponse:
    """Withdraw an allowance. Running workloads go on, but cannot start again."""
    withdraw_allowances(call, request.list_names_and_paths(), request.whom)
    return _build_allowances_response(call)
