"""The button that gives a deployment's owner all allowances that its ensemble lacks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from django.contrib import messages
from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal, not_found
from deployments.pages.editor import translated
from deployments.placement.bids.services.rounds import own_nodes
from deployments.rules.confinement import allowances_missing
from deployments.rules.reasons import Line
from deployments.spec.ensemble import parse
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import Ensemble
from node.actors import invocation
from node.allowance.rules import describe_allowance
from node.allowance.services import load_allowance_names
from node.allowance.views import GIVE
from node.models import Node
from node.pages.requests import invoke_as_user

# The name of the button, whose value is the node. The fields `allow-NODE` hold the allowances that the page has shown.
BUTTON = "allow"


@dataclass(frozen=True, slots=True)
class Lacking:
    """The allowances that an owner lacks on one node, each with what it lets a workload do."""

    node: Node
    owner: Identity
    allowances: dict[str, str]


def lacking_in(request: HttpRequest, ensemble: Ensemble, owner: Identity) -> list[Lacking]:
    """Return what the owner lacks on each node of the site; nothing if the person cannot give it."""
    if owner.kind != Identity.Kind.USER or not invocation.can_invoke(get_caller_identity(request), GIVE):
        return []
    document = ensemble_document(ensemble)
    return [
        Lacking(node, owner, {one: describe_allowance(one) for one in missing})
        for node in own_nodes()
        if (missing := allowances_missing(document, load_allowance_names(node, owner)))
    ]


def lacking_in_text(request: HttpRequest, source: str, owner: Identity) -> list[Lacking]:
    """Return the same for the text in an editor."""
    ensemble = (translated(source) or parse(source)).ensemble
    return lacking_in(request, ensemble, owner) if ensemble else []


def names_allowance(reasons: Iterable[Line]) -> bool:
    """Say whether a missing allowance is among the reasons of a plan or a deployment."""
    return any(one.get("check", "").startswith("confinement.") for one in reasons)


def give_posted(request: HttpRequest, owner: Identity) -> None:
    """Give the owner the allowances beside the button, if somebody has pressed it. Raise Refusal if that fails."""
    if (key := request.POST.get(BUTTON)) is None:
        return
    node = next((one for one in own_nodes() if str(one.pk) == key), None)
    if node is None:
        raise not_found("node", key[:40])
    shown = request.POST.getlist(f"{BUTTON}-{key}")
    if not shown:
        raise Refusal("invalid_allowance", "no allowance is given", status=422)
    name, _, path = shown[0].partition(" ")
    invoke_as_user(
        request, GIVE, {"Allowance": name, "Path": path, "More": shown[1:], "For": [owner.did]}, node=node
    )
    messages.success(request, f"{node.name} allows {owner}: {', '.join(shown)}.")
