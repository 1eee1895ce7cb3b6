"""The pages of contracts."""

from typing import Final

from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.costs.behaviors.contracts import (
    APPROVE,
    CREATE,
    LIST,
    STATE,
    TERMINATE,
    build_contract_info,
)
from deployments.costs.forms import ContractForm
from deployments.costs.messages import ContractInfo
from deployments.costs.rules.contract import PREFIX, ContractEvent, ContractState, shorten_contract_did
from deployments.costs.selectors import BillingSiteNames
from deployments.costs.services.contracts import contracts_visible_to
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


def _build_contract_context(info: ContractInfo) -> dict[str, object]:
    """Return a contract with its names on pages, and the word of its state."""
    over = info.current_state in (ContractState.TERMINATED, ContractState.COMPLETED)
    ending = info.termination_started and info.current_state in (ContractState.ACCEPTED, ContractState.ACTIVE)
    state = "ended" if over else "ends soon" if ending else info.current_state.value
    return {
        "it": info,
        "key": info.contract_did.removeprefix(PREFIX),
        "short": shorten_contract_did(info.contract_did),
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
    now, names = timezone.now(), BillingSiteNames()
    rows = [_build_contract_context(build_contract_info(row, now, names)) for row in page]
    return render(request, "costs/contracts.html", {"page": page, "rows": rows})


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def contract_new(request: HttpRequest) -> HttpResponse:
    """Show the form of a contract. A POST signs and proposes it."""
    require_page_capabilities(request, CREATE)
    form = ContractForm(request.POST or None, initial={"site": request.GET.get("site")})
    if form.is_valid():
        try:
            created = invoke_as_user(request, CREATE, form.to_draft().to_request())
            return redirect("contract", created["contract_did"].removeprefix(PREFIX))
        except Refusal as refusal:
            form.add_refusal_errors(refusal)
    return render(request, "costs/contract_new.html", {"form": form}, status=400 if form.errors else 200)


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
    info = build_contract_info(row, timezone.now())
    live = row.instances.exclude(status__in=ALLOCATION_TERMINAL).values("deployment")
    context = _build_contract_context(info) | {
        "row": row,
        "proposed": info.current_state is ContractState.PROPOSED,
        "running": info.current_state in (ContractState.ACCEPTED, ContractState.ACTIVE),
        "notice_s": info.termination_option.notice.total_seconds(),
        "history": [(EVENTS[transition.event], transition) for transition in reversed(info.transitions)],
        "work": visible_to(viewer).filter(pk__in=live).only("name", "status", "outcome")[:PAGE_ROWS],
    }
    return render(request, "costs/contract.html", context)
