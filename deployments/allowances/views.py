"""The button that gives a deployment's owner all allowances that its ensemble lacks."""

from collections.abc import Iterable
from dataclasses import dataclass

from django.contrib import messages
from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal, not_found
from deployments.bids.services.rounds import list_local_nodes
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.rules.confinement import list_missing_allowances
from deployments.rules.reasons import ReasonLine
from deployments.submission.compose_file import translate_if_compose
from node.actors import invocation
from node.allowances.rules import describe_allowance
from node.allowances.services import load_allowance_names
from node.allowances.views import GIVE
from node.models import Node
from node.pages.requests import invoke_as_user

# The name of the button, whose value is the node. The fields `allow-NODE` hold the allowances that the page has shown.
BUTTON = "allow"


@dataclass(frozen=True, slots=True)
class MissingAllowances:
    """The allowances that an owner lacks on one node, each with what it lets a workload do."""

    node: Node
    owner: Identity
    allowances: dict[str, str]


def list_grantable_allowances(
    request: HttpRequest, ensemble: Ensemble, owner: Identity
) -> list[MissingAllowances]:
    """Return what the owner lacks on each node of the site; nothing if the person cannot give it."""
    if owner.kind != Identity.Kind.USER or not invocation.can_invoke(get_caller_identity(request), GIVE):
        return []
    document = serialize_ensemble(ensemble)
    return [
        MissingAllowances(node, owner, {allowance: describe_allowance(allowance) for allowance in missing})
        for node in list_local_nodes()
        if (missing := list_missing_allowances(document, load_allowance_names(node, owner)))
    ]


def list_grantable_from_source(request: HttpRequest, source: str, owner: Identity) -> list[MissingAllowances]:
    """Return the same for the text in an editor."""
    ensemble = (translate_if_compose(source) or parse_ensemble(source)).ensemble
    return list_grantable_allowances(request, ensemble, owner) if ensemble else []


def has_allowance_reason(reasons: Iterable[ReasonLine]) -> bool:
    """Say whether a missing allowance is among the reasons of a plan or a deployment."""
    return any(reason.get("check", "").startswith("confinement.") for reason in reasons)


def grant_posted_allowances(request: HttpRequest, owner: Identity) -> None:
    """Give the owner the allowances beside the button, if somebody has pressed it. Raise Refusal if that fails."""
    if (key := request.POST.get(BUTTON)) is None:
        return
    node = next((candidate for candidate in list_local_nodes() if str(candidate.pk) == key), None)
    if node is None:
        raise not_found("node", key[:40])
    allowances = request.POST.getlist(f"{BUTTON}-{key}")
    if not allowances:
        raise Refusal("invalid_allowance", "no allowance is given", status=422)
    name, _, path = allowances[0].partition(" ")
    invoke_as_user(
        request,
        GIVE,
        {"Allowance": name, "Path": path, "More": allowances[1:], "For": [owner.did]},
        node=node,
    )
    messages.success(request, f"{node.name} allows {owner}: {', '.join(allowances)}.")
