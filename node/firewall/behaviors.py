"""Behaviors that show and change the firewall of a node.

Their paths are not below /dms/node, because operators may hold all of that path, and a rule can open the network around
the machine.
"""

from typing import Annotated, Final, Literal

from pydantic import Field

from capabilities.services import authorize
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message, OnNode
from node.actors.rules.phrases import ConditionalPhrase
from node.firewall.rules.policy import (
    DEFAULT_REACH,
    EXAMPLES,
    GUESTS,
    OPENINGS_MAX,
    OWN,
    EgressRule,
    Reach,
    format_opening,
    resolve_egress,
)
from node.firewall.rules.standing import State
from node.firewall.selectors import get_firewall_status, load_firewall_rules
from node.firewall.services import format_rule_subject, set_firewall_waiver, update_firewall_rule

STATUS: Final = "/dms/firewall/status"
SET: Final = "/dms/firewall/set"
ACCEPT: Final = "/dms/firewall/accept"
AS_USUAL: Final = "usual"
Address = Annotated[str, Field(max_length=100)]


class FirewallRuleRequest(OnNode):
    """A change of one rule. If a part of it is invalid, nothing changes."""

    whom: str = Field(
        GUESTS,
        alias="For",
        max_length=160,
        pattern=r"^[^\x00]*$",
        description="guests (all of them), own (the people of this site), or the name or DID of one guest.",
    )
    reach: Literal["everything", "internet", "nothing", "usual"] | None = Field(
        None,
        alias="Reach",
        description="usual: the internet for guests, everything for own people, and for one guest that of all.",
    )
    allow: list[Address] = Field(
        default_factory=list, alias="Allow", max_length=OPENINGS_MAX, description=f"Such as {EXAMPLES}."
    )
    withdraw: list[Address] = Field(
        default_factory=list,
        alias="Withdraw",
        max_length=OPENINGS_MAX,
        description="Allowed addresses to close.",
    )


class FirewallAcceptRequest(OnNode):
    """The owner's decision for the time in which the firewall does not hold."""

    accepted: bool = Field(
        alias="GuestsReachEverything",
        description="true: work runs without the firewall then, and reaches the machine and its network. "
        "false: the node declines it.",
    )


class FirewallRuleItem(Message):
    """The rule for the own people, for all guests, or for one guest."""

    subject: str = Field(alias="For", description="own, guests, or the DID of one guest.")
    name: str = Field(alias="Name")
    reach: Reach = Field(alias="Reach")
    usual: bool = Field(alias="Usual", description="The owner has not set the reach.")
    allowed: list[str] = Field(alias="Allowed", description="The addresses of this rule.")
    inherited: list[str] = Field(
        alias="Inherited", description="One guest has these from the rule for all guests."
    )


class FirewallResponse(Message):
    """The firewall of a node. Only callers who may change the rules get those for guests."""

    node: str = Field(alias="Node")
    state: State = Field(alias="State")
    said: str = Field(alias="Detail", description="The state in words, with the cause of a failure.")
    effect: str = Field(alias="Effect", description="The consequence, if the firewall fails or is off.")
    hint: str = Field(alias="Hint", description="How to fix a failure.")
    accepted_by: str = Field(
        alias="AcceptedBy", description="This person lets work run in spite of a failure."
    )
    uncovered: list[str] = Field(
        alias="Uncovered", description="Ids of deployments that began without the firewall and still run."
    )
    rules: list[FirewallRuleItem] = Field(alias="Rules")


def _build_firewall_response(call: Call) -> FirewallResponse:
    status, rules = get_firewall_status(call.node), load_firewall_rules(call.node)
    can_see_all = authorize(call.invoker, SET).allowed
    return FirewallResponse(
        node=call.node.name,
        state=status.state,
        said=status.said,
        effect=status.effect,
        hint=status.hint,
        accepted_by=call.node.firewall_waived_by,
        uncovered=list(status.uncovered),
        rules=[
            _build_rule_item(subject, rules)
            for subject in (dict.fromkeys((OWN, *DEFAULT_REACH, *rules)) if can_see_all else [OWN])
        ],
    )


def _build_rule_item(subject: str, rules: dict[str, EgressRule]) -> FirewallRuleItem:
    rule, egress = rules.get(subject, EgressRule()), resolve_egress(subject, rules)
    return FirewallRuleItem(
        subject=subject,
        name=format_rule_subject(subject),
        reach=egress.reach,
        usual=rule.reach is None,
        allowed=[format_opening(opening) for opening in rule.openings],
        inherited=[format_opening(opening) for opening in egress.openings if opening not in rule.openings],
    )


@behavior(STATUS, request=OnNode, response=FirewallResponse)
def firewall_status(call: Call, request: OnNode) -> FirewallResponse:
    """Return whether the firewall of this node holds, and how far workloads reach."""
    return _build_firewall_response(call)


@behavior(
    SET,
    request=FirewallRuleRequest,
    response=FirewallResponse,
    changes=True,
    audit="change the firewall for [{For:site}|guests][, reach {Reach}][, allowed {Allow}]"
    "[, withdrawn {Withdraw}][ on {Node:node}]",
)
def firewall_set(call: Call, request: FirewallRuleRequest) -> FirewallResponse:
    """Change how far the workloads of all guests, of one guest or of the own people reach."""
    reach = "" if request.reach == AS_USUAL else request.reach
    update_firewall_rule(
        call.node, request.whom, reach=reach, allow=request.allow, withdraw=request.withdraw, by=call.invoker
    )
    return _build_firewall_response(call)


@behavior(
    ACCEPT,
    request=FirewallAcceptRequest,
    response=FirewallResponse,
    changes=True,
    audit=ConditionalPhrase(
        "GuestsReachEverything",
        False,
        "accept that guests reach everything while the firewall does not hold[ on {Node:node}]",
        "decline guests while the firewall does not hold[ on {Node:node}]",
    ),
)
def firewall_accept(call: Call, request: FirewallAcceptRequest) -> FirewallResponse:
    """Let guests run and reach everything while the firewall does not hold, or withdraw that."""
    set_firewall_waiver(call.node, accepted=request.accepted, by=call.invoker)
    return _build_firewall_response(call)
