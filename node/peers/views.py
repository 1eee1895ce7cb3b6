"""Pages of peers: list, invite, join, end, one peer, undelivered messages, topology."""

from collections.abc import Mapping
from typing import Any

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root
from node.actors import invocation
from node.firewall.selectors import compute_default_guest_reach
from node.guests.agreement_selectors import list_guest_accounts
from node.machines.selectors import WINDOWS
from node.models import Outgoing, Peer, PeerEvent
from node.pages.requests import flash_refusals, flash_success, invoke_as_user
from node.pages.rules.formats import format_count
from node.peers.rules import consent
from node.peers.rules.endpoint import ConnectionMode
from node.peers.rules.invitations import (
    BASE_CAPABILITIES,
    CAPABILITY_DESCRIPTIONS,
    POOL,
    SHARED_POOL_TEXT,
    describe_remaining_membership,
)
from node.peers.selectors import network
from node.peers.selectors.live_status import take_network_snapshot
from node.peers.selectors.messages import ROWS, build_outgoing_listing
from node.peers.selectors.network import summarize_network
from node.peers.selectors.peers import STATES, build_peer_listing, build_peer_rows
from node.peers.services.endpoint import is_endpoint_enabled, load_endpoint_settings
from node.peers.services.peers import list_own_addresses
from node.selectors import (
    SEES_PEERS,
    get_site_node,
    invitations_visible_to,
    outgoing_visible_to,
    peer_events_visible_to,
    peers_visible_to,
)
from node.site.rules import find_loopback_only_host
from node.site.selectors import load_site_settings

INVITE, PREVIEW, JOIN = "/dms/node/peers/invite", "/dms/node/peers/join/preview", "/dms/node/peers/join"
END, INVITE_END, PING = "/dms/node/peers/end", "/dms/node/peers/invite/end", "/dms/node/peers/ping"
# Capabilities in the form, besides hello and revocations; `./dms invite` takes any other path.
CHOICES = tuple(
    (path, description)
    for path, description in CAPABILITY_DESCRIPTIONS.items()
    if path not in (*BASE_CAPABILITIES, POOL, "/dms/node")
)


@require_safe
@login_required
def peer_list(request: HttpRequest) -> HttpResponse:
    """Show the known sites and the invitations."""
    return _render_peer_list(request)


def _render_peer_list(request: HttpRequest, status: int = 200, **more: Any) -> HttpResponse:
    identity = get_caller_identity(request)
    peer_listing = build_peer_listing(identity, request.GET.dict())
    # A response to a form shows the table, too, and updates it from the page of the table.
    query = f"?{request.GET.urlencode()}" if request.GET else ""
    context = {
        "listing": peer_listing,
        "accounts": list_guest_accounts(timezone.now())
        if invocation.can_invoke(identity, SEES_PEERS)
        else [],
        "states": list(STATES),
        "live_url": f"{reverse('peers')}{query}",
        "note": request.GET.get("note", "")[:100],
        "node": get_site_node(),
        "choices": CHOICES,
        "shared_pool_text": SHARED_POOL_TEXT,
        "guests": compute_default_guest_reach(),
        "sees": invocation.can_invoke(identity, SEES_PEERS),
        "network": peer_listing.seen.network,
        "summary": summarize_network(identity),
        "invitations": list(invitations_visible_to(identity)[:20]),
        "may_invite": invocation.can_invoke(identity, INVITE),
        "may_join": invocation.can_invoke(identity, JOIN),
        "may_end": invocation.can_invoke(identity, END),
        "may_ping": invocation.can_invoke(identity, PING),
        **_build_consent_context(request),
    }
    return render(request, "node/peers.html", context | more, status=status)


def _build_consent_context(request: HttpRequest) -> dict[str, object]:
    """Return the variables of `node/consent_fields.html`; none once an administrator has answered."""
    if load_site_settings().connection_mode != ConnectionMode.NOT_ASKED:
        return {}
    if not is_root(get_caller_identity(request)):
        return {"consent_is_missing": True}
    try:
        relay_urls = load_endpoint_settings().relay_urls
    except Refusal as refusal:
        messages.error(request, f"DMS_RELAY_URLS is wrong: {refusal.detail_with_hint}")
        return {}
    return {
        "consent_question": consent.QUESTION,
        "consent_choices": consent.list_consent_choices(relay_urls),
        "consent_note": consent.ROUTER_NOTE,
    }


def _store_posted_consent(request: HttpRequest) -> None:
    if mode := request.POST.get("connect"):
        invoke_as_user(request, consent.SET_CONNECTION, {"Mode": mode})


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def peer_invite(request: HttpRequest) -> HttpResponse:
    """Create an invitation and show its link this once; later updates of the page do not contain it."""
    if request.method != "POST":
        return _render_peer_list(request)
    data = request.POST
    pool = [POOL] if data.get("pool") else []
    payload: dict[str, object] = {"Can": pool + data.getlist("can"), "Want": pool + data.getlist("want")}
    try:
        payload |= {
            "Note": data.get("note", ""),
            "Days": float(data.get("days") or 7),
            "Shared": "shared" in data,
        }
        _store_posted_consent(request)
        invitation = invoke_as_user(request, INVITE, payload)
        only_here = "" if is_endpoint_enabled() else find_loopback_only_host(list_own_addresses())
        return _render_peer_list(request, made=invitation, made_for=data.get("note", ""), only_here=only_here)
    except ValueError:
        return _render_peer_list(
            request, 422, invite_refusal=Refusal("invalid_request", "days is not a number")
        )
    except Refusal as refusal:
        return _render_peer_list(request, refusal.status, invite_refusal=refusal)


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def peer_join(request: HttpRequest) -> HttpResponse:
    """Show what each site gets with an invitation link; join when the person agrees."""
    if not invocation.can_invoke(get_caller_identity(request), JOIN):
        raise PermissionDenied
    link = request.POST.get("link", "").strip()
    if request.method != "POST" or not link:
        return redirect("peers")
    try:
        preview = invoke_as_user(request, PREVIEW, {"Link": link})
        if request.POST.get("yes"):
            _store_posted_consent(request)
            joined = invoke_as_user(request, JOIN, {"Link": link})
            clock = f" {joined['Clock']}: set the clocks." if joined.get("Clock") else ""
            messages.success(request, f"Joined {joined['Name'] or joined['DID']}.{clock}")
            for text in joined.get("Warnings") or ():
                messages.warning(request, f"{text}.")
            if joined["NeedsOnboarding"]:
                messages.info(request, "This site offers no machine yet. To lend one, choose Offer it below.")
            return redirect(f"{reverse('nodes')}?ask")
    except Refusal as refusal:
        return _render_peer_list(request, refusal.status, join_refusal=refusal, link=link)
    context = {
        "shown": preview,
        "link": link,
        "shared_pool_text": SHARED_POOL_TEXT,
        "guests": compute_default_guest_reach(),
    }
    if preview["HasEndpoint"] or preview["Shared"]:
        context |= _build_consent_context(request)
    return render(request, "node/join.html", context)


@login_required
@require_POST
def peer_end(request: HttpRequest) -> HttpResponse:
    """End the agreement with a site."""
    with flash_refusals(request):
        ended = invoke_as_user(request, END, {"DID": request.POST.get("did", "")})
        messages.success(request, "The site's tokens are revoked.")
        if inviter := ended.get("InvitedBy"):
            messages.info(request, f"{describe_remaining_membership(inviter)}.")
    return redirect("peers")


@login_required
@require_POST
def invitation_end(request: HttpRequest, pk: int) -> HttpResponse:
    """Withdraw an invitation."""
    return _invoke_and_show_list(request, INVITE_END, {"ID": pk}, "The invitation is withdrawn.")


@login_required
@require_POST
def peer_ping(request: HttpRequest) -> HttpResponse:
    """Say hello to a site now."""
    try:
        response = invoke_as_user(request, PING, {"Host": request.POST.get("did", "")})
    except Refusal as refusal:
        response = {"Error": refusal.detail}
    if response.get("Error"):
        messages.error(request, f"No answer: {response['Error']}")
    else:
        messages.success(
            request,
            f"It answered within {response['RTTMilliseconds']} ms. {response.get('Clock') or ''}".strip(),
        )
    peer = Peer.objects.filter(did=request.POST.get("did", "")).first() if request.POST.get("page") else None
    return redirect("peer", pk=peer.pk) if peer else redirect("peers")


def _invoke_and_show_list(
    request: HttpRequest, path: str, payload: Mapping[str, object], success_text: str
) -> HttpResponse:
    with flash_refusals(request):
        flash_success(request, success_text, invoke_as_user(request, path, payload))
    return redirect("peers")


@never_cache
@require_safe
def landing(request: HttpRequest, endpoint: str = "") -> HttpResponse:
    """Explain where an invitation link belongs, to people who open it here; the part after the # never arrives."""
    return render(request, "node/landing.html")


BLOCK, UNBLOCK = "/dms/node/peers/block", "/dms/node/peers/unblock"
AGAIN, DISCARD = "/dms/node/peers/outgoing/again", "/dms/node/peers/outgoing/discard"
EVENTS, MESSAGES = 25, 50
POINTS = 400


def _get_visible_peer(request: HttpRequest, pk: int) -> Peer:
    return get_object_or_404(peers_visible_to(get_caller_identity(request)), pk=pk)


@require_safe
@login_required
def peer_detail(request: HttpRequest, pk: int) -> HttpResponse:
    """Show one site."""
    identity, peer = get_caller_identity(request), _get_visible_peer(request, pk)
    kind = request.GET.get("kind", "")
    events = peer_events_visible_to(identity).filter(peer=peer)
    if kind in PeerEvent.Kind.values:
        events = events.filter(kind=kind)
    window = request.GET.get("window", "")
    snapshot = take_network_snapshot()
    context: dict[str, object] = {
        "peer": peer,
        "row": build_peer_rows(identity, [peer], snapshot)[0],
        "network": snapshot.network,
        "node": get_site_node(),
        "page": Paginator(events, EVENTS).get_page(request.GET.get("page")),
        "kind": kind,
        "kinds": PeerEvent.Kind.choices,
        "messages_kept": list(outgoing_visible_to(identity).filter(peer=peer).order_by("pk")[:MESSAGES]),
        "window": window if window in WINDOWS else "day",
        "windows": tuple(WINDOWS),
    }
    for name, path in (("ping", PING), ("invite", INVITE), ("block", BLOCK), ("end", END), ("again", AGAIN)):
        context[f"may_{name}"] = invocation.can_invoke(identity, path)
    return render(request, "node/peer.html", context)


@require_safe
@login_required
def peer_rtt(request: HttpRequest, pk: int) -> JsonResponse:
    """Return the round trips of our hellos for a chart; null where there was no answer."""
    peer = _get_visible_peer(request, pk)
    since = timezone.now() - WINDOWS.get(request.GET.get("window", ""), WINDOWS["day"])
    kinds = (PeerEvent.Kind.HELLO, PeerEvent.Kind.FAILED)
    rows = list(
        PeerEvent.objects.filter(peer=peer, at__gte=since, kind__in=kinds)
        .order_by("at")
        .values_list("at", "rtt_ms")
    )
    rows = rows[:: max(1, -(-len(rows) // POINTS))]
    values = [None if rtt is None else round(rtt, 2) for _, rtt in rows]
    series = [{"name": "Round trip", "values": values}]
    return JsonResponse({"at": [int(at.timestamp()) for at, _ in rows], "series": series})


@login_required
@require_POST
def peer_block(request: HttpRequest, pk: int) -> HttpResponse:
    """Block or unblock the site."""
    peer = _get_visible_peer(request, pk)
    if request.POST.get("off"):
        return _invoke_and_show_peer(
            request, peer, UNBLOCK, {"DID": peer.did}, "The site is unblocked. Its tokens count again."
        )
    payload = {"DID": peer.did, "Reason": request.POST.get("reason", "")}
    return _invoke_and_show_peer(
        request, peer, BLOCK, payload, "The site is blocked. Its messages are refused, and it gets none."
    )


@login_required
@require_POST
def peer_message(request: HttpRequest, pk: int, number: int) -> HttpResponse:
    """Send a message again, or discard it."""
    peer = _get_visible_peer(request, pk)
    if request.POST.get("discard"):
        return _invoke_and_show_peer(request, peer, DISCARD, {"ID": number}, "The message is discarded.")
    return _invoke_and_show_peer(request, peer, AGAIN, {"ID": number}, "The message is on its way again.")


def _invoke_and_show_peer(
    request: HttpRequest, peer: Peer, path: str, payload: Mapping[str, object], success_text: str
) -> HttpResponse:
    with flash_refusals(request):
        flash_success(request, success_text, invoke_as_user(request, path, payload))
    return redirect("peer", pk=peer.pk)


@require_safe
@login_required
def message_list(request: HttpRequest) -> HttpResponse:
    """Show the messages to other sites that wait or were given up."""
    identity = get_caller_identity(request)
    context = {
        "listing": build_outgoing_listing(identity, request.GET.dict()),
        "states": Outgoing.State.values,
        "node": get_site_node(),
        "sees": invocation.can_invoke(identity, SEES_PEERS),
        "may_again": invocation.can_invoke(identity, AGAIN),
        "may_discard": invocation.can_invoke(identity, DISCARD),
    }
    return render(request, "node/messages.html", context)


@login_required
@require_POST
def message_act(request: HttpRequest) -> HttpResponse:
    """Send messages again, or discard them, one by one: a refusal for one does not stop the others."""
    path, outcome = (DISCARD, "discarded") if request.POST.get("discard") else (AGAIN, "on the way again")
    done, refused = 0, ""
    for number in request.POST.getlist("id")[:ROWS]:
        try:
            invoke_as_user(request, path, {"ID": number})
            done += 1
        except Refusal as refusal:
            refused = refusal.detail_with_hint
    if done:
        messages.success(
            request, f"{format_count(done, 'message')} {'is' if done == 1 else 'are'} {outcome}."
        )
    if refused:
        messages.error(request, refused)
    query = request.POST.get("asked", "")
    return redirect(f"{reverse('messages')}?{query}" if query else reverse("messages"))


@require_safe
@login_required
def topology_page(request: HttpRequest) -> HttpResponse:
    """Show the page of the drawing, with a summary in words."""
    identity = get_caller_identity(request)
    graph = network.build_topology(identity)
    context = {
        "node": get_site_node(),
        "sees": invocation.can_invoke(identity, SEES_PEERS),
        "count": len(graph["sites"]),
        "measured": sum(site["rtt_ms"] is not None for site in graph["sites"]),
        "states": network.count_topology_states(graph),
    }
    return render(request, "node/topology.html", context)


@require_safe
@login_required
def topology_sites(request: HttpRequest) -> JsonResponse:
    """Return the content of the drawing."""
    return JsonResponse(network.build_topology(get_caller_identity(request)))
