"""The page of capabilities: tokens with their chains, anchors, and forms to check, grant and revoke."""

import json
from collections.abc import Callable
from datetime import datetime
from typing import Any

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.db.models import Value
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_POST, require_safe

from capabilities.anchor.contexts import list_context_names
from capabilities.anchor.selectors import AnchorRow, find_delegable_anchor, load_anchor_overview
from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.selectors import CONTEXT, list_visible_tokens, select_token_by_key
from capabilities.services import is_root
from capabilities.token import selectors as forest
from capabilities.token.rules.tokens import TokenList
from dmsweb.pages.rules import list_lifetime_marks
from node.actors import invocation
from node.actors.registry import REGISTRY
from node.models import Invitation
from node.pages.panel import is_admin_request
from node.pages.requests import flash_success, invoke_as_user
from node.pages.storage_lists import SEARCH_MAX
from node.peers.selectors.dids import resolve_did

ROWS = 25
PEOPLE_SHOWN = 200
DAY_S = 86_400
INVITATION_NAME = "an invitation"
LIST, CHECK, INSPECT = "/dms/cap/list", "/dms/cap/check", "/dms/cap/inspect"
GRANT, DELEGATE, RENEW = "/dms/cap/grant", "/dms/cap/delegate", "/dms/cap/renew"
# The depth of a token counts the tokens that may rest on it. Using the token takes one of them.
# The form preselects the first choice.
DEPTHS = (("1", "no"), ("2", "once"), ("3", "twice in a row"), ("0", "freely"))
# The members of a request, and the form fields that they come from.
FIELDS = {
    "Subject": "subject",
    "Capabilities": "capabilities",
    "Topics": "topics",
    "Depth": "depth",
    "LifetimeSeconds": "days",
}


@require_safe
@login_required
def capabilities(request: HttpRequest) -> HttpResponse:
    """Show the granted tokens as trees, the anchors of a context, and the answer of the form that checks a right."""
    return _render_page(request)


@require_POST
@login_required
def capabilities_do(request: HttpRequest) -> HttpResponse:
    """Invoke the behavior that a form of the page names. A refused form keeps its input."""
    path, form = request.POST.get("do", ""), request.POST
    try:
        if path not in ACTIONS:
            raise Refusal("invalid_request", f"this page cannot invoke {path[:80]!r}")
        response = invoke_as_user(request, path, ACTIONS[path](form))
    except Refusal as refusal:
        if path in (GRANT, DELEGATE, INSPECT):
            return _render_page(request, refusal=refusal, refused=path, form=form)
        messages.error(request, refusal.detail_with_hint)
        return redirect("capabilities")
    if path == INSPECT:
        return _render_page(request, inspected=response["Tokens"], form=form)
    if path in (GRANT, DELEGATE):
        # This answer shows the token, because the holder may have to take it to another site.
        return _render_page(
            request,
            made=json.dumps(response["Token"], separators=(",", ":")),
            made_for=form.get("subject", "")[:160],
            made_of=form.get("anchor", ""),
        )
    if path == RENEW:
        (fresh,) = TokenList.from_document(response["Token"]).tokens
        row = select_token_by_key(fresh.key).exclude(context="").select_related("owner").first()
        if row is not None:
            token_json = json.dumps(response["Token"], separators=(",", ":"))
            return _render_page(request, made=token_json, made_for=row.owner.name, for_other_sites=True)
    flash_success(request, "Done. The change is in effect.", response)
    return redirect("capabilities")


def _render_page(request: HttpRequest, **extra_context: Any) -> HttpResponse:
    identity, now = get_caller_identity(request), timezone.now()
    root = is_root(identity)
    form, refusal = extra_context.get("form", {}), extra_context.get("refusal")
    held = find_delegable_anchor(form.get("anchor") or request.GET.get("hand", ""), now) if root else None
    visible = list_visible_tokens(identity, root)
    past, query = bool(request.GET.get("past")), request.GET.get("q", "").strip()[:SEARCH_MAX]
    page = Paginator(forest.list_top_level_tokens(visible, now, search=query, past=past), ROWS).get_page(
        request.GET.get("page")
    )
    trees = forest.build_token_trees(list(page.object_list), visible, now, past=past)
    lists = _build_anchor_context(request, identity, root, now)
    dids = forest.collect_tree_dids(trees) | {
        did for rows in lists["anchors"].values() for row in rows for did in row.dids
    }
    context = {
        "page": page,
        "trees": trees,
        "past": past,
        "words": query,
        "root": root,
        "marks": list_lifetime_marks(),
        "do": request.path if is_admin_request(request) else reverse("capabilities-do"),
        "gives": GRANT
        if root and not held
        else DELEGATE
        if invocation.can_invoke(identity, DELEGATE)
        else "",
        "held": held,
        "depths": DEPTHS,
        "faults": _map_field_errors(refusal) if refusal else {},
        "people": Identity.objects.exclude(kind=Identity.Kind.NODE).order_by("name")[:PEOPLE_SHOWN]
        if root
        else [identity],
        "paths": sorted(entry.path for entry in REGISTRY),
        "asked": {name: request.GET.get(name, "") for name in ("who", "can", "on")},
        "answer": _check_requested_capability(request, identity),
        **lists,
        **extra_context,
    }
    for chain in (
        (context["answer"] or {}).get("Chain", ()),
        *(token["Links"] for token in extra_context.get("inspected", ())),
    ):
        dids |= {link[end] for link in chain for end in ("issuer", "subject")}
    if held:
        dids |= held.dids
    dids.add(_resolve_did(context["asked"]["who"]))
    dids.add(_resolve_did(context["asked"]["on"]))
    if lists["context_name"]:
        dids.add(lists["context_did"])
    people = Identity.objects.filter(did__in=dids).exclude(name="").values_list("did", "name")
    invitations = Invitation.objects.filter(did__in=dids).values_list("did", Value(INVITATION_NAME))
    context["names"] = names = dict(people.order_by().union(invitations.order_by()))
    # An invitation's token outlives its link, but admits nobody then. People want to know the end of the link.
    invited = Invitation.objects.filter(
        did__in=[did for did, name in names.items() if name == INVITATION_NAME]
    )
    context["invitation_ends"] = dict(invited.values_list("did", "expires_at"))
    return render(request, "permissions/page.html", context)


def _build_anchor_context(
    request: HttpRequest, identity: Identity, root: bool, now: datetime
) -> dict[str, Any]:
    if not invocation.can_invoke(identity, LIST):
        return {"anchors": dict[str, list[AnchorRow]](), "contexts": [], "context_name": ""}
    names = list_context_names() if root else [CONTEXT]
    chosen = request.GET.get("of", CONTEXT)
    chosen = chosen if chosen in names else CONTEXT
    did, rows, counts = load_anchor_overview(chosen, now)
    return {
        "anchors": rows,
        "anchor_counts": counts,
        "contexts": names,
        "context_name": chosen,
        "context_did": did,
        "own_context": chosen == CONTEXT,
    }


def _check_requested_capability(request: HttpRequest, identity: Identity) -> dict[str, Any] | None:
    """Return whether `who` may do `can`, both from the page's address."""
    who, can = request.GET.get("who", "").strip(), request.GET.get("can", "").strip()
    if not who or not can:
        return None
    payload = {
        "Who": identity.did if who == identity.name else _resolve_did(who),
        "Can": can,
        "On": _resolve_did(request.GET.get("on", "").strip()),
    }
    try:
        return invoke_as_user(request, CHECK, payload)
    except Refusal as refusal:
        return {"Refused": refusal}


def _resolve_did(text: str) -> str:
    """Return the text if it is a DID; otherwise the DID of the only identity with this name."""
    if not text or text.startswith("did:"):
        return text
    dids = list(Identity.objects.filter(name=text).values_list("did", flat=True)[:2])
    return dids[0] if len(dids) == 1 else text


def _resolve_subject(text: str) -> str:
    """Return the DID that gets a token. The behavior says what is wrong with a text that names nobody."""
    try:
        return resolve_did(text, grants=True)
    except Refusal as refusal:
        if refusal.code == "not_found":
            return text
        refusal.reasons = (Reason(refusal.code, refusal.detail, "Subject", hint=refusal.hint),)
        raise


def _build_grant_request(form: QueryDict) -> dict[str, Any]:
    return {
        "Subject": _resolve_subject(form.get("subject", "").strip()),
        "Capabilities": form.get("capabilities", "").split(),
        "Topics": form.get("topics", "").split(),
        "Depth": _parse_number(form, "depth", 0),
        "LifetimeSeconds": _parse_number(form, "days", 365) * DAY_S,
    }


def _build_delegate_request(form: QueryDict) -> dict[str, Any]:
    payload = _build_grant_request(form) | {"Anchor": form.get("anchor", "")}
    if not form.get("days", "").strip():
        del payload["LifetimeSeconds"]  # the token then ends with the one on which it rests
    return payload


def _map_field_errors(refusal: Refusal) -> dict[str, Reason]:
    """Return the first reason of a refusal for each field of the form."""
    errors: dict[str, Reason] = {}
    for reason in refusal.reasons:
        field = reason.path.partition(".")[0]
        name = FIELDS.get(field, field)
        if name in FIELDS.values():
            errors.setdefault(name, reason)
    return errors


def _parse_number(form: QueryDict, name: str, default: int) -> float:
    text = form.get(name, "").strip() or str(default)
    try:
        return int(text) if name == "depth" else float(text)
    except ValueError:
        detail = f"{text[:40]!r} is not a number"
        raise Refusal("invalid_request", detail, reasons=(Reason("number", detail, name),)) from None


def _build_token_request(form: QueryDict) -> dict[str, Any]:
    try:
        document = json.loads(form.get("token", ""))
    except ValueError as error:
        raise Refusal(
            "invalid_request",
            f"this is not a token: {error}",
            hint='a token is JSON, as grant, delegate and inspect print it: {"tok": [...]}',
        ) from None
    if not isinstance(document, dict):
        raise Refusal("invalid_request", "this is not a token: a token is a JSON object")
    return {"Token": document}


def _build_id_request(form: QueryDict) -> dict[str, Any]:
    number = form.get("id", "")
    return {"ID": int(number) if number.isdecimal() else 0}


# The behaviors that forms of this page may invoke, each with a function that makes the request from the fields.
ACTIONS: dict[str, Callable[[QueryDict], dict[str, Any]]] = {
    GRANT: _build_grant_request,
    DELEGATE: _build_delegate_request,
    INSPECT: _build_token_request,
    "/dms/cap/revoke": _build_id_request,
    "/dms/cap/waive": _build_id_request,
    RENEW: _build_id_request,
    "/dms/cap/require/anchor": _build_token_request,
    "/dms/cap/provide/anchor": _build_token_request,
    "/dms/cap/revoke/anchor": _build_token_request,
    "/dms/cap/remove": lambda form: {"Kind": form.get("kind", ""), "Key": form.get("key", "")},
}
