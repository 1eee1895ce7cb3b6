"""The pages of contracts."""

from __future__ import annotations

from typing import Final

from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.billing.cost.behaviors.contracts import APPROVE, CREATE, LIST, STATE, TERMINATE, info_of
from deployments.billing.cost.forms import ContractForm
from deployments.billing.cost.messages import ContractInfo
from deployments.billing.cost.rules.contract import PREFIX, ContractEvent, ContractState, short
from deployments.billing.cost.services.contracts import contracts_visible_to
from deployments.billing.cost.services.sites import Names
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.selectors import visible_to
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import PAGE_ROWS

EVENTS: Final = {
    ContractEvent.PROPOSE: "Proposed",
    ContractEvent.ACCEPTED: "Accepted",
    ContractEvent.ACTIVATE: "Came into force",
    ContractEvent.TERMINATE: "Ended early",
    ContractEvent.COMPLETE: "Ended",
    ContractEvent.SETTLE: "Settled: nothing is left to pay",
}


def _shown(it: ContractInfo) -> dict[str, object]:
    """Return a contract with its names on pages, and the word of its state."""
    over = it.current_state in (ContractState.TERMINATED, ContractState.COMPLETED)
    ending = it.termination_started and it.current_state in (ContractState.ACCEPTED, ContractState.ACTIVE)
    state = "ended" if over else "ends soon" if ending else it.current_state.value
    return {
        "it": it,
        "key": it.contract_did.removeprefix(PREFIX),
        "short": short(it.contract_did),
        "state": state,
    }


@require_safe
@login_required
def contract_list(request: HttpRequest) -> HttpResponse:
    """List the contracts that the person may see."""
    require_page_capabilities(request, LIST)
    page = Paginator(contracts_visible_to(get_caller_identity(request)), PAGE_ROWS).get_page(
        request.GET.get("page")
    )
    now, names = timezone.now(), Names()
    rows = [_shown(info_of(row, now, names)) for row in page]
    return render(request, "deployments/cost/contracts.html", {"page": page, "rows": rows})


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def contract_new(request: HttpRequest) -> HttpResponse:
    """Show the form of a contract. A POST signs and proposes it."""
    require_page_capabilities(request, CREATE)
    form = ContractForm(request.POST or None, initial={"site": request.GET.get("site")})
    if form.is_valid():
        try:
            made = invoke_as_user(request, CREATE, form.asked().request())
            return redirect("contract", made["contract_did"].removeprefix(PREFIX))
        except Refusal as refusal:
            form.add_refusal_errors(refusal)
    return render(
        request, "deployments/cost/contract_new.html", {"form": form}, status=400 if form.errors else 200
    )


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def contract(request: HttpRequest, contract: str) -> HttpResponse:
    """Show a contract. A POST accepts or ends it."""
    require_page_capabilities(request, STATE)
    act = APPROVE if "accept" in request.POST else TERMINATE
    if request.method == "POST":
        require_page_capabilities(request, act)
    viewer = get_caller_identity(request)
    if (row := contracts_visible_to(viewer).filter(pk=PREFIX + contract).first()) is None:
        raise Http404("This site has no such contract.")
    if request.method == "POST":
        with flash_refusals(request):
            invoke_as_user(request, act, {"contract_did": row.did})
        return redirect("contract", contract)
    it = info_of(row, timezone.now())
    live = row.instances.exclude(status__in=ALLOCATION_TERMINAL).values("deployment")
    context = _shown(it) | {
        "row": row,
        "proposed": it.current_state is ContractState.PROPOSED,
        "running": it.current_state in (ContractState.ACCEPTED, ContractState.ACTIVE),
        "notice_s": it.termination_option.notice.total_seconds(),
        "history": [(EVENTS[one.event], one) for one in reversed(it.transitions)],
        "work": visible_to(viewer).filter(pk__in=live).only("name", "status", "outcome")[:PAGE_ROWS],
    }
    return render(request, "deployments/cost/contract.html", context)
