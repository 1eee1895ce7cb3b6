"""The page of capabilities: tokens with their chains, anchors, and forms to check, grant and revoke."""

from __future__ import annotations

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
from dmsweb.pages.rules import marks
from node.actors import invocation
from node.actors.registry import REGISTRY
from node.models import Invitation
from node.pages.panel import is_admin_request
from node.pages.requests import flash_success, invoke_as_user
from node.pages.storage_lists import SEARCH_MAX

ROWS = 25
PEOPLE_SHOWN = 200
DAY_S = 86_400
LIST, CHECK, INSPECT = "/dms/cap/list", "/dms/cap/check", "/dms/cap/inspect"
GRANT, DELEGATE, RENEW = "/dms/cap/grant", "/dms/cap/delegate", "/dms/cap/renew"
# The depth of a token counts the tokens that may rest on it. Using the token takes one of them.
DEPTHS = (("0", "freely"), ("1", "no"), ("2", "once"), ("3", "twice in a row"))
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
    return _page(request)


@require_POST
@login_required
def capabilities_do(request: HttpRequest) -> HttpResponse:
    """Invoke the behavior that a form of the page names. A refused form keeps its input."""
    path, form = request.POST.get("do", ""), request.POST
    try:
        if path not in ACTIONS:
            raise Refusal("invalid_request", f"this page cannot invoke {path[:80]!r}")
        answer = invoke_as_user(request, path, ACTIONS[path](form))
    except Refusal as refusal:
        if path in (GRANT, DELEGATE, INSPECT):
            return _page(request, refusal=refusal, refused=path, form=form)
        messages.error(request, refusal.detail_with_hint)
        return redirect("capabilities")
    if path == INSPECT:
        return _page(request, inspected=answer["Tokens"], form=form)
    if path in (GRANT, DELEGATE):
        # This answer shows the token, because the holder may have to take it to another site.
        return _page(
            request,
            made=json.dumps(answer["Token"], separators=(",", ":")),
            made_for=form.get("subject", "")[:160],
            made_of=form.get("anchor", ""),
        )
    if path == RENEW:
        (fresh,) = TokenList.from_document(answer["Token"]).tokens
        row = select_token_by_key(fresh.key).exclude(context="").select_related("owner").first()
        if row is not None:
            made = json.dumps(answer["Token"], separators=(",", ":"))
            return _page(request, made=made, made_for=row.owner.name, for_other_sites=True)
    flash_success(request, "Done. The change is in effect.", answer)
    return redirect("capabilities")


def _page(request: HttpRequest, **shown: Any) -> HttpResponse:
    identity, now = get_caller_identity(request), timezone.now()
    root = is_root(identity)
    form, refusal = shown.get("form", {}), shown.get("refusal")
    held = find_delegable_anchor(form.get("anchor") or request.GET.get("hand", ""), now) if root else None
    visible = list_visible_tokens(identity, root)
    past, words = bool(request.GET.get("past")), request.GET.get("q", "").strip()[:SEARCH_MAX]
    page = Paginator(forest.list_top_level_tokens(visible, now, search=words, past=past), ROWS).get_page(
        request.GET.get("page")
    )
    trees = forest.build_token_trees(list(page.object_list), visible, now, past=past)
    lists = _anchors(request, identity, root, now)
    dids = forest.collect_tree_dids(trees) | {
        did for rows in lists["anchors"].values() for row in rows for did in row.dids
    }
    context = {
        "page": page,
        "trees": trees,
        "past": past,
        "words": words,
        "root": root,
        "marks": marks(),
        "do": request.path if is_admin_request(request) else reverse("capabilities-do"),
        "gives": GRANT
        if root and not held
        else DELEGATE
        if invocation.can_invoke(identity, DELEGATE)
        else "",
        "held": held,
        "depths": DEPTHS,
        "faults": _faults(refusal) if refusal else {},
        "people": Identity.objects.exclude(kind=Identity.Kind.NODE).order_by("name")[:PEOPLE_SHOWN]
        if root
        else [identity],
        "paths": sorted(entry.path for entry in REGISTRY),
        "asked": {name: request.GET.get(name, "") for name in ("who", "can", "on")},
        "answer": _answer(request, identity),
        **lists,
        **shown,
    }
    for chain in (
        (context["answer"] or {}).get("Chain", ()),
        *(one["Links"] for one in shown.get("inspected", ())),
    ):
        dids |= {link[end] for link in chain for end in ("issuer", "subject")}
    if held:
        dids |= held.dids
    dids.add(_did(context["asked"]["who"]))
    dids.add(_did(context["asked"]["on"]))
    if lists["context_name"]:
        dids.add(lists["context_did"])
    people = Identity.objects.filter(did__in=dids).exclude(name="").values_list("did", "name")
    invitations = Invitation.objects.filter(did__in=dids).values_list("did", Value("an invitation"))
    context["names"] = dict(people.order_by().union(invitations.order_by()))
    return render(request, "capabilities/page.html", context)


def _anchors(request: HttpRequest, identity: Identity, root: bool, now: datetime) -> dict[str, Any]:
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


def _answer(request: HttpRequest, identity: Identity) -> dict[str, Any] | None:
    """Return whether `who` may do `can`, both from the page's address."""
    who, can = request.GET.get("who", "").strip(), request.GET.get("can", "").strip()
    if not who or not can:
        return None
    asked = {
        "Who": identity.did if who == identity.name else _did(who),
        "Can": can,
        "On": _did(request.GET.get("on", "").strip()),
    }
    try:
        return invoke_as_user(request, CHECK, asked)
    except Refusal as refusal:
        return {"Refused": refusal}


def _did(text: str) -> str:
    """Return the text if it is a DID; otherwise the DID of the only identity with this name."""
    if not text or text.startswith("did:"):
        return text
    found = list(Identity.objects.filter(name=text).values_list("did", flat=True)[:2])
    return found[0] if len(found) == 1 else text


def _granted(form: QueryDict) -> dict[str, Any]:
    return {
        "Subject": _did(form.get("subject", "").strip()),
        "Capabilities": form.get("capabilities", "").split(),
        "Topics": form.get("topics", "").split(),
        "Depth": _number(form, "depth", 0),
        "LifetimeSeconds": _number(form, "days", 365) * DAY_S,
    }


def _delegated(form: QueryDict) -> dict[str, Any]:
    given = _granted(form) | {"Anchor": form.get("anchor", "")}
    if not form.get("days", "").strip():
        del given["LifetimeSeconds"]  # the token then ends with the one on which it rests
    return given


def _faults(refusal: Refusal) -> dict[str, Reason]:
    """Return the first reason of a refusal for each field of the form."""
    found: dict[str, Reason] = {}
    for reason in refusal.reasons:
        member = reason.path.partition(".")[0]
        name = FIELDS.get(member, member)
        if name in FIELDS.values():
            found.setdefault(name, reason)
    return found


def _number(form: QueryDict, name: str, default: int) -> float:
    text = form.get(name, "").strip() or str(default)
    try:
        return int(text) if name == "depth" else float(text)
    except ValueError:
        detail = f"{text[:40]!r} is not a number"
        raise Refusal("invalid_request", detail, reasons=(Reason("number", detail, name),)) from None


def _tokens(form: QueryDict) -> dict[str, Any]:
    try:
        document = json.loads(form.get("token", ""))
    except ValueError as fault:
        raise Refusal(
            "invalid_request",
            f"this is not a token: {fault}",
            hint='a token is JSON, as grant, delegate and inspect print it: {"tok": [...]}',
        ) from None
    if not isinstance(document, dict):
        raise Refusal("invalid_request", "this is not a token: a token is a JSON object")
    return {"Token": document}


def _named(form: QueryDict) -> dict[str, Any]:
    number = form.get("id", "")
    return {"ID": int(number) if number.isdecimal() else 0}


# The behaviors that forms of this page may invoke, each with a function that makes the request from the fields.
ACTIONS: dict[str, Callable[[QueryDict], dict[str, Any]]] = {
    GRANT: _granted,
    DELEGATE: _delegated,
    INSPECT: _tokens,
    "/dms/cap/revoke": _named,
    "/dms/cap/waive": _named,
    RENEW: _named,
    "/dms/cap/require/anchor": _tokens,
    "/dms/cap/provide/anchor": _tokens,
    "/dms/cap/revoke/anchor": _tokens,
    "/dms/cap/remove": lambda form: {"Kind": form.get("kind", ""), "Key": form.get("key", "")},
}
