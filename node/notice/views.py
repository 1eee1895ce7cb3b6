"""The pages of a person's notices and channels."""

from __future__ import annotations

from http import HTTPStatus
from typing import Any, Final

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.utils.http import url_has_allowed_host_and_scheme
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from node.notice.behaviors import CHANNEL, DELIVERY, LIST, READ
from node.notice.forms import ChannelForm
from node.notice.rules.kinds import ABOUT, Kind, Way
from node.notice.selectors import deliveries_of, last_deliveries, notices_of, unread_of
from node.notice.services import notices_read
from node.pages.requests import demand, invoke, refusals_told

PAGE_ROWS: Final = 25
BELL_ROWS: Final = 6
# The buttons beside a channel: the behavior, its further members, and what the next page says.
BUTTONS: Final[dict[str, tuple[str, dict[str, bool], str]]] = {
    "test": ("test", {}, "A test is on its way through {}."),
    "on": ("set", {"On": True}, "The channel {} is on."),
    "off": ("set", {"On": False}, "The channel {} is off."),
    "remove": ("remove", {}, "The channel {} has been removed."),
}


@login_required
@require_http_methods(["GET", "POST"])
def notices(request: HttpRequest) -> HttpResponse:
    """List the person's notices. A POST marks one as read and opens its page, or marks all `until` one."""
    identity = get_caller_identity(request)
    mine = notices_of(identity)
    if request.method == "GET":
        demand(request, LIST)
        page = Paginator(mine, PAGE_ROWS).get_page(request.GET.get("page"))
        return render(request, "notices/list.html", {"page": page, "unread": unread_of(identity).count()})
    # A behavior would write a line into the audit log for each click.
    demand(request, READ)
    if opened := mine.filter(pk=_number(request, "open")).first():
        notices_read(identity, mine.filter(pk=opened.pk), timezone.now())
        return redirect(opened.path or "notices")
    # A notice that arrived after the page was drawn stays unread.
    notices_read(identity, mine.filter(pk__lte=_number(request, "until")), timezone.now())
    back = request.headers.get("Referer", "")
    return redirect(back if url_has_allowed_host_and_scheme(back, request.get_host()) else "notices")


@require_safe
@login_required
def bell(request: HttpRequest) -> HttpResponse:
    """Return the newest notices, which a page fetches when its bell is opened."""
    demand(request, LIST)
    identity = get_caller_identity(request)
    context = {"notices": list(notices_of(identity)[:BELL_ROWS]), "unread": unread_of(identity).exists()}
    return render(request, "notices/newest.html", context)


def _number(request: HttpRequest, name: str) -> int:
    text = request.POST.get(name, "")
    return int(text[:18]) if text.isdecimal() else 0


@never_cache
@login_required
@sensitive_post_parameters("SecretURL")
@require_http_methods(["GET", "POST"])
def channels(request: HttpRequest) -> HttpResponse:
    """Show what goes where, the channels and the log of deliveries. A POST does what its button says."""
    demand(request, f"{CHANNEL}/list", f"{DELIVERY}/list")
    do = request.POST.get("do", "")
    form, made = ChannelForm(request.POST if do == "add" else None), None
    if request.method == "POST":
        with refusals_told(request):
            made = _add(request, form) if do == "add" else _act(request, do)
        if not made and not form.errors:
            return redirect("notice-channels")
    known = invoke(request, f"{CHANNEL}/list", {})
    kinds = [(kind, ABOUT[Kind(kind)]) for kind in known["Kinds"]]
    context = {
        "channels": known["Channels"],
        "last": last_deliveries(get_caller_identity(request)),
        "groups": [
            ("Your work", [one for one in kinds if not one[1].operators]),
            ("This site", [one for one in kinds if one[1].operators]),
        ],
        "schemes": known["Schemes"],
        "form": form if form.errors else ChannelForm(),
        "made": made,
        "page": Paginator(deliveries_of(get_caller_identity(request)), PAGE_ROWS).get_page(
            request.GET.get("page")
        ),
    }
    status = HTTPStatus.UNPROCESSABLE_ENTITY if form.errors else HTTPStatus.OK
    return render(request, "notices/channels.html", context, status=status)


def _add(request: HttpRequest, form: ChannelForm) -> dict[str, Any] | None:
    """Add the form's channel. Return it if it has a secret to show."""
    if not form.is_valid():
        return None
    try:
        made = invoke(request, f"{CHANNEL}/add", form.cleaned_data)
    except Refusal as refusal:
        form.refuse(refusal)
        return None
    if made["Way"] == Way.WEBHOOK:
        return made
    # Only Apprise can tell whether it understands the address.
    _press(request, "test", made["Name"])
    return None


def _act(request: HttpRequest, do: str) -> dict[str, Any] | None:
    """Do what another button says. Return the channel if it has a secret to show."""
    name = request.POST.get("name", "")
    if do == "renew":
        return invoke(request, f"{CHANNEL}/renew", {"Name": name})
    if do == "again":
        invoke(request, f"{DELIVERY}/again", {"ID": _number(request, "id")})
        messages.success(request, "The notice is on its way again.")
    elif do == "choose":
        _choose(request)
    elif do in BUTTONS:
        _press(request, do, name)
    return None


def _press(request: HttpRequest, button: str, name: str) -> None:
    verb, members, done = BUTTONS[button]
    invoke(request, f"{CHANNEL}/{verb}", {"Name": name, **members})
    messages.success(request, done.format(name))


def _choose(request: HttpRequest) -> None:
    for channel in invoke(request, f"{CHANNEL}/list", {})["Channels"]:
        name = channel["Name"]
        chosen = request.POST.getlist(f"kinds-{name}")
        # A channel that was added after the page was drawn has no boxes on it.
        if name in request.POST.getlist("shown") and set(chosen) != set(channel["Kinds"]):
            invoke(request, f"{CHANNEL}/set", {"Name": name, "Kinds": chosen})
    messages.success(request, "Your choices are saved.")
