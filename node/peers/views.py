"""Pages of peers: list, invite, join, end, one peer, undelivered messages, topology."""

from __future__ import annotations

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
from node.actors import invocation
from node.firewall.selectors import new_guests
from node.machine.selectors import WINDOWS
from node.models import Outgoing, Peer, PeerEvent
from node.pages.requests import done_told, invoke, refusals_told
from node.pages.rules.formats import count
from node.peers.rules.invitations import BASE, POOL, WORDS
from node.peers.selectors import topology
from node.peers.selectors.messages import ROWS, messages_listing
from node.peers.selectors.peers import ALL_STATES, listing, rows_of
from node.peers.selectors.sightings import look
from node.peers.selectors.summary import summary
from node.peers.services.peers import own_addresses
from node.selectors import (
    SEES_PEERS,
    invitations_visible_to,
    outgoing_visible_to,
    peer_events_visible_to,
    peers_visible_to,
    site_node,
)
from node.site.rules import only_here

INVITE, PREVIEW, JOIN = "/dms/node/peers/invite", "/dms/node/peers/join/preview", "/dms/node/peers/join"
END, INVITE_END, PING = "/dms/node/peers/end", "/dms/node/peers/invite/end", "/dms/node/peers/ping"
# Capabilities in the form, besides hello and revocations; `./dms invite` takes any other path.
CHOICES = tuple((path, words) for path, words in WORDS.items() if path not in (*BASE, POOL, "/dms/node"))


@require_safe
@login_required
def peer_list(request: HttpRequest) -> HttpResponse:
    """Show the known sites and the invitations."""
    return _page(request)


def _page(request: HttpRequest, status: int = 200, **more: Any) -> HttpResponse:
    identity = get_caller_identity(request)
    listed = listing(identity, request.GET.dict())
    # A response to a form shows the table, too, and updates it from the page of the table.
    asked = f"?{request.GET.urlencode()}" if request.GET else ""
    context = {
        "listing": listed,
        "states": ALL_STATES,
        "live_url": f"{reverse('peers')}{asked}",
        "note": request.GET.get("note", "")[:100],
        "node": site_node(),
        "choices": CHOICES,
        "guests": new_guests(),
        "sees": invocation.may(identity, SEES_PEERS),
        "network": listed.seen.network,
        "summary": summary(identity),
        "invitations": list(invitations_visible_to(identity)[:20]),
        "may_invite": invocation.may(identity, INVITE),
        "may_join": invocation.may(identity, JOIN),
        "may_end": invocation.may(identity, END),
        "may_ping": invocation.may(identity, PING),
    }
    return render(request, "node/peers.html", context | more, status=status)


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def peer_invite(request: HttpRequest) -> HttpResponse:
    """Create an invitation and show its link this once; later updates of the page do not contain it."""
    if request.method != "POST":
        return _page(request)
    asked = request.POST
    pool = [POOL] if asked.get("pool") else []
    payload: dict[str, object] = {"Can": pool + asked.getlist("can"), "Want": pool + asked.getlist("want")}
    try:
        payload |= {"Note": asked.get("note", ""), "Days": float(asked.get("days") or 7)}
        made = invoke(request, INVITE, payload)
        return _page(request, made=made, made_for=asked.get("note", ""), only_here=only_here(own_addresses()))
    except ValueError:
        return _page(request, 422, invite_refusal=Refusal("invalid_request", "days is not a number"))
    except Refusal as refusal:
        return _page(request, refusal.status, invite_refusal=refusal)


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def peer_join(request: HttpRequest) -> HttpResponse:
    """Show what each site gets with an invitation link; join when the person agrees."""
    if not invocation.may(get_caller_identity(request), JOIN):
        raise PermissionDenied
    link = request.POST.get("link", "").strip()
    if request.method != "POST" or not link:
        return redirect("peers")
    try:
        shown = invoke(request, PREVIEW, {"Link": link})
        if request.POST.get("yes"):
            joined = invoke(request, JOIN, {"Link": link})
            clock = f" {joined['Clock']}: set the clocks." if joined.get("Clock") else ""
            messages.success(request, f"Joined {joined['Name'] or joined['DID']}.{clock}")
            return redirect(f"{reverse('nodes')}?ask")
    except Refusal as refusal:
        return _page(request, refusal.status, join_refusal=refusal, link=link)
    return render(request, "node/join.html", {"shown": shown, "link": link, "guests": new_guests()})


@login_required
@require_POST
def peer_end(request: HttpRequest) -> HttpResponse:
    """End the agreement with a site."""
    return _done(request, END, {"DID": request.POST.get("did", "")}, "The site's tokens are revoked.")


@login_required
@require_POST
def invitation_end(request: HttpRequest, pk: int) -> HttpResponse:
    """Withdraw an invitation."""
    return _done(request, INVITE_END, {"ID": pk}, "The invitation is withdrawn.")


@login_required
@require_POST
def peer_ping(request: HttpRequest) -> HttpResponse:
    """Say hello to a site now."""
    try:
        answer = invoke(request, PING, {"Host": request.POST.get("did", "")})
    except Refusal as refusal:
        answer = {"Error": refusal.detail}
    if answer.get("Error"):
        messages.error(request, f"No answer: {answer['Error']}")
    else:
        messages.success(
            request, f"It answered within {answer['RTTMilliseconds']} ms. {answer.get('Clock') or ''}".strip()
        )
    known = Peer.objects.filter(did=request.POST.get("did", "")).first() if request.POST.get("page") else None
    return redirect("peer", pk=known.pk) if known else redirect("peers")


def _done(request: HttpRequest, path: str, payload: Mapping[str, object], said: str) -> HttpResponse:
    with refusals_told(request):
        done_told(request, said, invoke(request, path, payload))
    return redirect("peers")


@never_cache
@require_safe
def landing(request: HttpRequest) -> HttpResponse:
    """Explain where an invitation link belongs, to people who open it here; the part after the # never arrives."""
    return render(request, "node/landing.html")


BLOCK, UNBLOCK = "/dms/node/peers/block", "/dms/node/peers/unblock"
AGAIN, DISCARD = "/dms/node/peers/outgoing/again", "/dms/node/peers/outgoing/discard"
EVENTS, MESSAGES = 25, 50
POINTS = 400


def _peer(request: HttpRequest, pk: int) -> Peer:
    return get_object_or_404(peers_visible_to(get_caller_identity(request)), pk=pk)


@require_safe
@login_required
def peer_detail(request: HttpRequest, pk: int) -> HttpResponse:
    """Show one site."""
    identity, peer = get_caller_identity(request), _peer(request, pk)
    kind = request.GET.get("kind", "")
    events = peer_events_visible_to(identity).filter(peer=peer)
    if kind in PeerEvent.Kind.values:
        events = events.filter(kind=kind)
    window = request.GET.get("window", "")
    seen = look()
    context: dict[str, object] = {
        "peer": peer,
        "row": rows_of(identity, [peer], seen)[0],
        "network": seen.network,
        "node": site_node(),
        "page": Paginator(events, EVENTS).get_page(request.GET.get("page")),
        "kind": kind,
        "kinds": PeerEvent.Kind.choices,
        "messages_kept": list(outgoing_visible_to(identity).filter(peer=peer).order_by("pk")[:MESSAGES]),
        "window": window if window in WINDOWS else "day",
        "windows": tuple(WINDOWS),
    }
    for name, path in (("ping", PING), ("invite", INVITE), ("block", BLOCK), ("end", END), ("again", AGAIN)):
        context[f"may_{name}"] = invocation.may(identity, path)
    return render(request, "node/peer.html", context)


@require_safe
@login_required
def peer_rtt(request: HttpRequest, pk: int) -> JsonResponse:
    """Return the round trips of our hellos for a chart; null where there was no answer."""
    peer = _peer(request, pk)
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
    peer = _peer(request, pk)
    if request.POST.get("off"):
        return _peer_done(
            request, peer, UNBLOCK, {"DID": peer.did}, "The site is unblocked. Its tokens count again."
        )
    payload = {"DID": peer.did, "Reason": request.POST.get("reason", "")}
    return _peer_done(
        request, peer, BLOCK, payload, "The site is blocked. Its messages are refused, and it gets none."
    )


@login_required
@require_POST
def peer_message(request: HttpRequest, pk: int, number: int) -> HttpResponse:
    """Send a message again, or discard it."""
    peer = _peer(request, pk)
    if request.POST.get("discard"):
        return _peer_done(request, peer, DISCARD, {"ID": number}, "The message is discarded.")
    return _peer_done(request, peer, AGAIN, {"ID": number}, "The message is on its way again.")


def _peer_done(
    request: HttpRequest, peer: Peer, path: str, payload: Mapping[str, object], said: str
) -> HttpResponse:
    with refusals_told(request):
        done_told(request, said, invoke(request, path, payload))
    return redirect("peer", pk=peer.pk)


@require_safe
@login_required
def message_list(request: HttpRequest) -> HttpResponse:
    """Show the messages to other sites that wait or were given up."""
    identity = get_caller_identity(request)
    context = {
        "listing": messages_listing(identity, request.GET.dict()),
        "states": Outgoing.State.values,
        "node": site_node(),
        "sees": invocation.may(identity, SEES_PEERS),
        "may_again": invocation.may(identity, AGAIN),
        "may_discard": invocation.may(identity, DISCARD),
    }
    return render(request, "node/messages.html", context)


@login_required
@require_POST
def message_act(request: HttpRequest) -> HttpResponse:
    """Send messages again, or discard them, one by one: a refusal for one does not stop the others."""
    path, said = (DISCARD, "discarded") if request.POST.get("discard") else (AGAIN, "on the way again")
    done, refused = 0, ""
    for number in request.POST.getlist("id")[:ROWS]:
        try:
            invoke(request, path, {"ID": number})
            done += 1
        except Refusal as refusal:
            refused = refusal.detail_with_hint
    if done:
        messages.success(request, f"{count(done, 'message')} {'is' if done == 1 else 'are'} {said}.")
    if refused:
        messages.error(request, refused)
    asked = request.POST.get("asked", "")
    return redirect(f"{reverse('messages')}?{asked}" if asked else reverse("messages"))


@require_safe
@login_required
def topology_page(request: HttpRequest) -> HttpResponse:
    """Show the page of the drawing, with a summary in words."""
    identity = get_caller_identity(request)
    drawn = topology.document(identity)
    context = {
        "node": site_node(),
        "sees": invocation.may(identity, SEES_PEERS),
        "count": len(drawn["sites"]),
        "measured": sum(one["rtt_ms"] is not None for one in drawn["sites"]),
        "states": topology.states(drawn),
    }
    return render(request, "node/topology.html", context)


@require_safe
@login_required
def topology_sites(request: HttpRequest) -> JsonResponse:
    """Return the content of the drawing."""
    return JsonResponse(topology.document(get_caller_identity(request)))
