"""The part of a node's page that shows, gives and withdraws allowances."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from node.actors import invocation
from node.allowance.forms import AllowanceForm
from node.allowance.services import rows_shown
from node.models import Node
from node.pages.requests import demand, invoke

GIVE, WITHDRAW, LIST = (f"/dms/allowance/{name}" for name in ("give", "withdraw", "list"))


def allowances_panel(request: HttpRequest, node: Node, form: AllowanceForm | None) -> dict[str, Any]:
    """Return what the panel shows: all allowances to people who may give them, to others only their own."""
    identity = get_caller_identity(request)
    may_give = invocation.may(identity, GIVE)
    shown = invocation.may(identity, LIST)
    return {
        "rows": list(rows_shown(node, identity, every=may_give)) if shown else [],
        "shown": shown,
        "may_give": may_give,
        "may_withdraw": invocation.may(identity, WITHDRAW),
        "form": form or AllowanceForm(),
    }


def allowance_posted(request: HttpRequest, node: Node) -> AllowanceForm | None:
    """Give or withdraw the allowance in a posted form. Return the form with its errors, or None if all went well."""
    path = WITHDRAW if request.POST.get("withdraw") else GIVE
    demand(request, path)
    form = AllowanceForm(request.POST)
    if not form.is_valid():
        return form
    try:
        invoke(request, path, form.payload(), node=node)
    except Refusal as refusal:
        if path == GIVE:
            form.refuse(refusal)
            return form
        messages.error(request, f"{refusal.detail}. {refusal.hint}".strip())
        return None
    allowance = form.cleaned_data["allowance"]
    if path == GIVE:
        messages.success(request, f"The allowance {allowance} is given.")
    else:
        messages.success(request, f"The allowance {allowance} is withdrawn. Running workloads go on.")
    return None
