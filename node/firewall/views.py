"""The page of a node's firewall, with the form that changes a rule."""

import re
from typing import Any, Final

from django import forms
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Reason, Refusal
from node.actors import invocation
from node.firewall.behaviors import ACCEPT, SET, STATUS, FirewallResponse
from node.firewall.rules.policy import EXAMPLES, GUESTS, OWN, REACH_DESCRIPTIONS
from node.firewall.rules.standing import COVER
from node.guests.agreement_selectors import query_guest_agreements
from node.models import Node, Peer
from node.pages.forms import BehaviorForm
from node.pages.requests import (
    flash_refusals,
    invoke_as_user,
    invoke_as_user_typed,
    require_page_capabilities,
)
from node.peers.selectors.names import SiteNames
from node.selectors import nodes_visible_to

TITLES = {GUESTS: "All guests", OWN: "The people of this site"}

_FIELDS: Final = {"For": "whom", "Reach": "reach", "Allow": "allow"}


class FirewallRuleForm(BehaviorForm):
    """A subject, its reach, and addresses to allow."""

    whom = forms.CharField(max_length=160, label="Work of")
    reach = forms.ChoiceField(
        required=False,
        label="Reaches",
        choices=[
            ("", "as it does now"),
            *((reach.value, label) for reach, label in REACH_DESCRIPTIONS.items()),
            ("usual", "as usual"),
        ],
    )
    allow = forms.CharField(
        required=False,
        label="And also these addresses",
        help_text=f"Separate them by commas. Examples: {EXAMPLES}.",
    )

    def payload(self) -> dict[str, Any]:
        """Return the request for /dms/firewall/set."""
        data = self.cleaned_data
        return {
            "For": data["whom"],
            "Reach": data["reach"] or None,
            "Allow": re.findall(r"[^,\s]+", data["allow"]),
        }

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the member that a reason names."""
        return _FIELDS.get(reason.path)


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def node_firewall(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the state and the rules of the firewall. A POST changes a rule, or accepts that it does not hold."""
    identity = get_caller_identity(request)
    require_page_capabilities(request, STATUS)
    node = get_object_or_404(nodes_visible_to(identity), pk=pk)
    invalid_form = None
    if request.method == "POST" and (invalid_form := _handle_post(request, node)) is None:
        return redirect("node-firewall", pk=node.pk)
    firewall = invoke_as_user_typed(request, STATUS, {}, node=node)
    assert isinstance(firewall, FirewallResponse)
    may_set, names = invocation.can_invoke(identity, SET), SiteNames()
    # A site that has left may still have a rule.
    guest_dids = _list_guest_dids() if may_set else []
    sites = dict.fromkeys(
        (*guest_dids, *(rule.subject for rule in firewall.rules if rule.subject not in TITLES))
    )
    context = {
        "node": node,
        "shown": firewall,
        "rules": [
            (TITLES.get(rule.subject, rule.name), REACH_DESCRIPTIONS[rule.reach], rule)
            for rule in firewall.rules
        ],
        "cover": COVER,
        "may_set": may_set,
        "may_accept": invocation.can_invoke(identity, ACCEPT),
        "subjects": [*TITLES.items(), *((did, names.name(did)) for did in sites)],
        "form": invalid_form or FirewallRuleForm(),
    }
    return render(request, "firewall/page.html", context, status=422 if invalid_form else 200)


def _list_guest_dids() -> list[str]:
    accounts = query_guest_agreements().values_list("identity__did", flat=True)
    return [*Peer.objects.values_list("did", flat=True), *accounts]


def _handle_post(request: HttpRequest, node: Node) -> FirewallRuleForm | None:
    """Do what a form asks. Return the form of a rule with its errors, or None."""
    data = request.POST
    require_page_capabilities(request, ACCEPT if "accept" in data else SET)
    if "accept" in data:
        _handle_waiver_form(request, node)
        return None
    if "withdraw" in data:
        with flash_refusals(request):
            invoke_as_user(
                request, SET, {"For": data.get("whom", ""), "Withdraw": [data["withdraw"]]}, node=node
            )
            messages.success(request, f"{data['withdraw']} is no longer allowed.")
        return None
    form = FirewallRuleForm(data)
    if not form.is_valid():
        return form
    try:
        invoke_as_user(request, SET, form.payload(), node=node)
    except Refusal as refusal:
        form.add_refusal_errors(refusal)
        return form
    messages.success(request, "The rule is saved.")
    return None


def _handle_waiver_form(request: HttpRequest, node: Node) -> None:
    accepted = request.POST["accept"] == "1"
    if accepted and not request.POST.get("understood"):
        messages.error(request, "Tick the sentence to accept it.")
        return
    with flash_refusals(request):
        invoke_as_user(request, ACCEPT, {"GuestsReachEverything": accepted}, node=node)
        decision = "takes" if accepted else "declines"
        messages.success(
            request, f"{node.name} {decision} the work of guests while its firewall does not hold."
        )
