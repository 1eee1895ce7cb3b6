"""The pages of a person's notices and channels, with the form for a new channel."""

from http import HTTPStatus
from typing import Any, Final

from django import forms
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
from node.notices.behaviors import CHANNEL, DELIVERY, LIST, READ
from node.notices.rules import NOTICE_KIND_INFO, Kind, Way
from node.notices.selectors import list_deliveries, list_latest_deliveries, list_notices, list_unread_notices
from node.notices.services import mark_notices_read
from node.pages.forms import BehaviorForm
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities

PAGE_ROWS: Final = 25
BELL_ROWS: Final = 6
# The buttons beside a channel: the behavior, its further members, and what the next page says.
BUTTONS: Final[dict[str, tuple[str, dict[str, bool], str]]] = {
    "test": ("test", {}, "A test is on its way through {}."),
    "on": ("set", {"On": True}, "The channel {} is on."),
    "off": ("set", {"On": False}, "The channel {} is off."),
    "remove": ("remove", {}, "The channel {} has been removed."),
}

PLAIN = {"autocomplete": "off", "autocapitalize": "off", "spellcheck": "false"}


class ChannelForm(BehaviorForm):
    """A name and an address. The fields have the names of the request's members."""

    Name = forms.CharField(
        label="Name", max_length=32, widget=forms.TextInput(PLAIN | {"placeholder": "chat"})
    )
    SecretURL = forms.CharField(
        label="Address",
        help_text="The site encrypts it, and never shows it again.",
        widget=forms.TextInput(PLAIN | {"placeholder": "https://example.org/hook"}),
    )


@login_required
@require_http_methods(["GET", "POST"])
def notices(request: HttpRequest) -> HttpResponse:
    """List the person's notices. A POST marks one as read and opens its page, or marks all `until` one."""
    identity = get_caller_identity(request)
    own_notices = list_notices(identity)
    if request.method == "GET":
        require_page_capabilities(request, LIST)
        page = Paginator(own_notices, PAGE_ROWS).get_page(request.GET.get("page"))
        return render(
            request, "notices/list.html", {"page": page, "unread": list_unread_notices(identity).count()}
        )
    # A behavior would write a line into the audit log for each click.
    require_page_capabilities(request, READ)
    if opened := own_notices.filter(pk=_read_posted_number(request, "open")).first():
        mark_notices_read(identity, own_notices.filter(pk=opened.pk), timezone.now())
        return redirect(opened.path or "notices")
    # A notice that arrived after the page was drawn stays unread.
    mark_notices_read(
        identity, own_notices.filter(pk__lte=_read_posted_number(request, "until")), timezone.now()
    )
    back = request.headers.get("Referer", "")
    return redirect(back if url_has_allowed_host_and_scheme(back, request.get_host()) else "notices")


@require_safe
@login_required
def bell(request: HttpRequest) -> HttpResponse:
    """Return the newest notices, which a page fetches when its bell is opened."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    context = {
        "notices": list(list_notices(identity)[:BELL_ROWS]),
        "unread": list_unread_notices(identity).exists(),
    }
    return render(request, "notices/newest.html", context)


def _read_posted_number(request: HttpRequest, name: str) -> int:
    text = request.POST.get(name, "")
    return int(text[:18]) if text.isdecimal() else 0


@never_cache
@login_required
@sensitive_post_parameters("SecretURL")
@require_http_methods(["GET", "POST"])
def channels(request: HttpRequest) -> HttpResponse:
    """Show what goes where, the channels and the log of deliveries. A POST does what its button says."""
    require_page_capabilities(request, f"{CHANNEL}/list", f"{DELIVERY}/list")
    action = request.POST.get("do", "")
    form, new_channel = ChannelForm(request.POST if action == "add" else None), None
    if request.method == "POST":
        with flash_refusals(request):
            new_channel = _add_channel(request, form) if action == "add" else _handle_action(request, action)
        if not new_channel and not form.errors:
            return redirect("notice-channels")
    listing = invoke_as_user(request, f"{CHANNEL}/list", {})
    kinds = [(kind, NOTICE_KIND_INFO[Kind(kind)]) for kind in listing["Kinds"]]
    context = {
        "channels": listing["Channels"],
        "last": list_latest_deliveries(get_caller_identity(request)),
        "groups": [
            ("Your work", [entry for entry in kinds if not entry[1].operators]),
            ("This site", [entry for entry in kinds if entry[1].operators]),
        ],
        "schemes": listing["Schemes"],
        "form": form if form.errors else ChannelForm(),
        "made": new_channel,
        "page": Paginator(list_deliveries(get_caller_identity(request)), PAGE_ROWS).get_page(
            request.GET.get("page")
        ),
    }
    status = HTTPStatus.UNPROCESSABLE_ENTITY if form.errors else HTTPStatus.OK
    return render(request, "notices/channels.html", context, status=status)


def _add_channel(request: HttpRequest, form: ChannelForm) -> dict[str, Any] | None:
    """Add the form's channel. Return it if it has a secret to show."""
    if not form.is_valid():
        return None
    try:
        new_channel = invoke_as_user(request, f"{CHANNEL}/add", form.cleaned_data)
    except Refusal as refusal:
        form.add_refusal_errors(refusal)
        return None
    if new_channel["Way"] == Way.WEBHOOK:
        return new_channel
    # Only Apprise can tell whether it understands the address.
    _invoke_button(request, "test", new_channel["Name"])
    return None


def _handle_action(request: HttpRequest, action: str) -> dict[str, Any] | None:
    """Do what another button says. Return the channel if it has a secret to show."""
    name = request.POST.get("name", "")
    if action == "renew":
        return invoke_as_user(request, f"{CHANNEL}/renew", {"Name": name})
    if action == "again":
        invoke_as_user(request, f"{DELIVERY}/again", {"ID": _read_posted_number(request, "id")})
        messages.success(request, "The notice is on its way again.")
    elif action == "choose":
        _save_kind_choices(request)
    elif action in BUTTONS:
        _invoke_button(request, action, name)
    return None


def _invoke_button(request: HttpRequest, button: str, name: str) -> None:
    command, fields, done = BUTTONS[button]
    invoke_as_user(request, f"{CHANNEL}/{command}", {"Name": name, **fields})
    messages.success(request, done.format(name))


def _save_kind_choices(request: HttpRequest) -> None:
    for channel in invoke_as_user(request, f"{CHANNEL}/list", {})["Channels"]:
        name = channel["Name"]
        chosen = request.POST.getlist(f"kinds-{name}")
        # A channel that was added after the page was drawn has no boxes on it.
        if name in request.POST.getlist("shown") and set(chosen) != set(channel["Kinds"]):
            invoke_as_user(request, f"{CHANNEL}/set", {"Name": name, "Kinds": chosen})
    messages.success(request, "Your choices are saved.")
