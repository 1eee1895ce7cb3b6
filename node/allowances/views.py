"""The part of a node's page that shows, gives and withdraws allowances, with its form."""

from typing import Any

from django import forms
from django.contrib import messages
from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Reason, Refusal
from node.actors import invocation
from node.allowances.rules import ALLOWANCES
from node.allowances.services import list_visible_allowances
from node.models import Node
from node.pages.forms import BehaviorForm
from node.pages.requests import invoke_as_user, require_page_capabilities

GIVE, WITHDRAW, LIST = (f"/dms/allowance/{name}" for name in ("give", "withdraw", "list"))

# The form's field for each member of the request that a refusal names.
_FIELDS = {"Allowance": "allowance", "Path": "path", "For": "whom"}


def build_allowances_panel(request: HttpRequest, node: Node, form: AllowanceForm | None) -> dict[str, Any]:
    """Return what the panel shows: all allowances to people who may give them, to others only their own."""
    identity = get_caller_identity(request)
    may_give = invocation.can_invoke(identity, GIVE)
    shown = invocation.can_invoke(identity, LIST)
    return {
        "rows": list(list_visible_allowances(node, identity, every=may_give)) if shown else [],
        "shown": shown,
        "may_give": may_give,
        "may_withdraw": invocation.can_invoke(identity, WITHDRAW),
        "form": form or AllowanceForm(),
    }


def handle_allowance_form(request: HttpRequest, node: Node) -> AllowanceForm | None:
    """Give or withdraw the allowance in a posted form. Return the form with its errors, or None if all went well."""
    path = WITHDRAW if request.POST.get("withdraw") else GIVE
    require_page_capabilities(request, path)
    form = AllowanceForm(request.POST)
    if not form.is_valid():
        return form
    try:
        invoke_as_user(request, path, form.payload(), node=node)
    except Refusal as refusal:
        if path == GIVE:
            form.add_refusal_errors(refusal)
            return form
        messages.error(request, f"{refusal.detail}. {refusal.hint}".strip())
        return None
    allowance = form.cleaned_data["allowance"]
    if path == GIVE:
        messages.success(request, f"The allowance {allowance} is given.")
    else:
        messages.success(request, f"The allowance {allowance} is withdrawn. Running workloads go on.")
    return None


class AllowanceForm(BehaviorForm):
    """An allowance and whom it is for."""

    allowance = forms.CharField(required=False, max_length=40, label="Allow workloads to")
    path = forms.CharField(
        required=False,
        max_length=600,
        label="Path or image",
        help_text="Applies only to folders, devices and images. Give one folder, such as /srv/media, or "
        "/srv/media:ro to allow reading only, one device, such as /dev/dri, or one image, such as thesis:1. "
        "Leave it empty to allow all of them.",
    )
    whom = forms.CharField(
        required=False,
        label="For",
        help_text="Names of people, or of teams as ORGANISATION/TEAM, separated by commas. Write everybody to include "
        "guests. Leave it empty to give the allowance to yourself, or one for guests to everybody.",
    )
    choices = tuple((name, meaning.lets) for name, meaning in ALLOWANCES.items())

    def payload(self) -> dict[str, Any]:
        """Return the request for /dms/allowance/give or /dms/allowance/withdraw."""
        data = self.cleaned_data
        whom = [name.strip() for name in data["whom"].split(",") if name.strip()]
        return {"Allowance": data["allowance"], "Path": data["path"], "For": whom}

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the member that a reason names."""
        return _FIELDS.get(reason.path)
