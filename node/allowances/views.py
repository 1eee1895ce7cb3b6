"""The part of a node's page that shows, gives and withdraws allowances."""

from typing import Any

from django.contrib import messages
from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.allowances.forms import AllowanceForm
from node.allowances.services import list_visible_allowances
from node.models import Node
from node.pages.requests import invoke_as_user, require_page_capabilities

GIVE, WITHDRAW, LIST = (f"/dms/allowance/{name}" for name in ("give", "withdraw", "list"))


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
