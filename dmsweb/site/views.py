"""The page of the site's settings, and the first run."""

from collections.abc import Sequence
from dataclasses import dataclass
from http import HTTPStatus

from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import reverse
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_http_methods

from capabilities.rules.refusal import Refusal
from dmsweb.accounts.openid.provider import PROVIDER
from dmsweb.site.behaviors import GET, SET, SiteSettingsResponse
from dmsweb.site.diagnostics import SettingsFinding
from dmsweb.site.forms import SECTIONS, FirstRunForm, SettingsSectionForm
from node.machines.forms import OnboardForm
from node.machines.views import ONBOARD, flash_offer_notes
from node.models import Node
from node.pages.requests import invoke_as_user, invoke_as_user_typed, require_page_capabilities
from node.selectors import host_node
from node.site.rules import find_loopback_only_host
from node.site.selectors import get_site_address

NOT_SAVED = SettingsFinding("danger", "Nothing was saved.", "Correct the marked fields.")


@dataclass(frozen=True, slots=True)
class SettingsCard:
    """A form on the page. The one that was sent has the `finding` of its test, and says whether it was `saved`."""

    form: SettingsSectionForm
    finding: SettingsFinding | None = None
    saved: bool = False


@never_cache
@login_required
@sensitive_post_parameters("mail_password", "login_client_secret")
@require_http_methods(["GET", "POST"])
def site_settings(request: HttpRequest) -> HttpResponse:
    """Show the settings; a POST saves one section and tests it."""
    require_page_capabilities(request, GET)
    cards, present = _save_and_build_cards(request, SECTIONS)
    callback = reverse("openid_connect_callback", args=[PROVIDER])
    context = {
        "cards": cards,
        "earlier": present.earlier_address,
        "callback": request.build_absolute_uri(f"{get_site_address()}{callback}"),
    }
    return render(request, "site/settings.html", context, status=_choose_status(cards))


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def first_run(request: HttpRequest) -> HttpResponse:
    """Ask for the site's name and address, and offer the machine. No other page waits for this one."""
    require_page_capabilities(request, GET, SET)
    node = host_node()
    (card,), present = _save_and_build_cards(request, [FirstRunForm])
    offer = OnboardForm(request.POST if request.POST.get("offers") else None, node=node)
    if not card.form.errors and offer.is_valid():
        try:
            response = invoke_as_user(request, ONBOARD, offer.payload(), node=node)
        except Refusal as refusal:
            offer.add_refusal_errors(refusal)
        else:
            flash_offer_notes(request, response.get("notes"))
        node = Node.objects.get(pk=node.pk)
    address, current_url = get_site_address(), request.build_absolute_uri("/").removesuffix("/")
    if not address and not card.finding and not find_loopback_only_host([current_url]):
        card.form.initial["address"] = current_url
    context = {
        "card": card,
        "name": present.name,
        "offer": offer,
        "offered": getattr(node, "onboarding", None),
        "node": node,
    }
    status = HTTPStatus.UNPROCESSABLE_ENTITY if offer.errors else _choose_status([card])
    return render(request, "site/first_run.html", context, status=status)


def _save_and_build_cards(
    request: HttpRequest, kinds: Sequence[type[SettingsSectionForm]]
) -> tuple[list[SettingsCard], SiteSettingsResponse]:
    """Save and test the section that was sent. Return all sections with the settings that count after that."""
    present = _invoke_settings(request, GET, {})
    sent: dict[type[SettingsSectionForm], SettingsCard] = {}
    for kind in (kind for kind in kinds if kind.key == request.POST.get("section")):
        require_page_capabilities(request, SET)
        form = kind(present, request.POST)
        if form.is_valid() and form.changeable:
            try:
                present = _invoke_settings(
                    request, SET, {**form.build_changes(), "through": request.get_host()}
                )
            except Refusal as refusal:
                form.add_refusal_errors(refusal)
        if form.errors:
            sent[kind] = SettingsCard(form, NOT_SAVED)
        else:
            sent[kind] = SettingsCard(kind(present), form.test(), saved=bool(form.changeable))
    return [sent.get(kind) or SettingsCard(kind(present)) for kind in kinds], present


def _invoke_settings(request: HttpRequest, path: str, payload: dict[str, object]) -> SiteSettingsResponse:
    response = invoke_as_user_typed(request, path, payload)
    assert isinstance(response, SiteSettingsResponse)
    return response


def _choose_status(cards: Sequence[SettingsCard]) -> HTTPStatus:
    return HTTPStatus.UNPROCESSABLE_ENTITY if any(card.form.errors for card in cards) else HTTPStatus.OK
