"""The page of a node's firewall."""

from __future__ import annotations

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.firewall.behaviors import ACCEPT, SET, STATUS, FirewallResponse
from node.firewall.forms import RuleForm
from node.firewall.rules.policy import GUESTS, OWN, WORDS
from node.firewall.rules.standing import COVER
from node.models import Node, Peer
from node.pages.requests import demand, invoke, refusals_told, response_of
from node.peers.selectors.names import SiteNames
from node.selectors import nodes_visible_to

TITLES = {GUESTS: "All guests", OWN: "The people of this site"}


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def node_firewall(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the state and the rules of the firewall. A POST changes a rule, or accepts that it does not hold."""
    identity = get_caller_identity(request)
    demand(request, STATUS)
    node = get_object_or_404(nodes_visible_to(identity), pk=pk)
    wrong = None
    if request.method == "POST" and (wrong := _posted(request, node)) is None:
        return redirect("node-firewall", pk=node.pk)
    shown = response_of(request, STATUS, {}, node=node)
    assert isinstance(shown, FirewallResponse)
    may_set, names = invocation.may(identity, SET), SiteNames()
    # A site that has left may still have a rule.
    known = Peer.objects.values_list("did", flat=True) if may_set else ()
    sites = dict.fromkeys((*known, *(one.subject for one in shown.rules if one.subject not in TITLES)))
    context = {
        "node": node,
        "shown": shown,
        "rules": [(TITLES.get(one.subject, one.name), WORDS[one.reach], one) for one in shown.rules],
        "cover": COVER,
        "may_set": may_set,
        "may_accept": invocation.may(identity, ACCEPT),
        "subjects": [*TITLES.items(), *((did, names.name(did)) for did in sites)],
        "form": wrong or RuleForm(),
    }
    return render(request, "firewall/page.html", context, status=422 if wrong else 200)


def _posted(request: HttpRequest, node: Node) -> RuleForm | None:
    """Do what a form asks. Return the form of a rule with its errors, or None."""
    asked = request.POST
    demand(request, ACCEPT if "accept" in asked else SET)
    if "accept" in asked:
        _accept(request, node)
        return None
    if "withdraw" in asked:
        with refusals_told(request):
            invoke(request, SET, {"For": asked.get("whom", ""), "Withdraw": [asked["withdraw"]]}, node=node)
            messages.success(request, f"{asked['withdraw']} is no longer allowed.")
        return None
    form = RuleForm(asked)
    if not form.is_valid():
        return form
    try:
        invoke(request, SET, form.payload(), node=node)
    except Refusal as refusal:
        form.refuse(refusal)
        return form
    messages.success(request, "The rule is saved.")
    return None


def _accept(request: HttpRequest, node: Node) -> None:
    accepted = request.POST["accept"] == "1"
    if accepted and not request.POST.get("understood"):
        messages.error(request, "Tick the sentence to accept it.")
        return
    with refusals_told(request):
        invoke(request, ACCEPT, {"GuestsReachEverything": accepted}, node=node)
        said = "takes" if accepted else "declines"
        messages.success(request, f"{node.name} {said} the work of guests while its firewall does not hold.")
