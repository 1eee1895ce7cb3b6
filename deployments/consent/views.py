"""The page "Where my work runs", and the question about another owner on the other pages."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from capabilities.people.services import MANAGERS, list_visible_organisations
from capabilities.services import is_root
from deployments.consent.behaviors import CONSENT
from deployments.consent.selectors import list_sites_awaiting_consent, list_unaccepted_bidders
from deployments.models import Deployment
from deployments.rules.consent import Stranger
from deployments.selectors import visible_to
from deployments.submission.gate import AdmissionRequest
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities

SITES_MAX = 50
PRICE_CHANGED = "The price has changed since you opened the page. Nothing has started."


def accept_posted_sites(request: HttpRequest) -> None:
    """Accept the sites that the person has ticked in `consent/page.html`. Raise Refusal if that fails."""
    for site in request.POST.getlist("accept")[:SITES_MAX]:
        invoke_as_user(request, f"{CONSENT}/accept", {"Site": site})


def has_site_price_changed(request: HttpRequest, strangers: list[Stranger]) -> bool:
    """Say whether a ticked site asks another price than `consent/page.html` showed, and tell the person."""
    form = request.POST
    has_changed = any(
        form.get(f"price:{stranger['site']}", stranger["price"]) != stranger["price"]
        for stranger in strangers
        if stranger["site"] in form.getlist("accept")
    )
    if has_changed:
        messages.warning(request, PRICE_CHANGED)
    return has_changed


def ask_again_if_repriced(request: HttpRequest, deployment: Deployment) -> HttpResponse | None:
    """Return the question about other owners anew if their price has changed. The banner shows that of past bids."""
    if "accept" not in request.POST or deployment.owner_id != get_caller_identity(request).pk:
        return None
    strangers = AdmissionRequest.from_deployment(deployment).plan_placement().consent
    if not has_site_price_changed(request, strangers):
        return None
    return render(request, "deployments/start.html", {"it": deployment, "consent": strangers})


def build_consent_banner(request: HttpRequest, deployment: Deployment) -> dict[str, list[Stranger]]:
    """Return the context of `consent/banner.html`. Only its owner decides where a deployment may run."""
    return {
        "awaited": list_sites_awaiting_consent(deployment)
        if deployment.owner_id == get_caller_identity(request).pk
        else []
    }


@require_http_methods(["GET", "HEAD", "POST"])
@login_required
def work_places(request: HttpRequest) -> HttpResponse:
    """Show whose machines may run the person's work. A POST changes one choice."""
    require_page_capabilities(request, f"{CONSENT}/get")
    if request.method == "POST":
        waiting = (
            visible_to(get_caller_identity(request))
            .filter(pk=request.POST.get("deployment", "")[:64])
            .first()
        )
        with flash_refusals(request):
            if waiting and (question := ask_again_if_repriced(request, waiting)):
                return question
            messages.success(request, _apply_posted_choice(request))
        return redirect("deployment", pk=waiting.pk) if waiting else redirect("work-places")
    person = get_caller_identity(request)
    chosen, root = invoke_as_user(request, f"{CONSENT}/get", {}), is_root(person)
    teams = [
        (team["Name"], team["Name"] in chosen["Teams"], root or organisation["Level"] in MANAGERS)
        for organisation in list_visible_organisations(person)
        for team in organisation["Teams"]
    ]
    context = {"chosen": chosen, "teams": teams, "offered": list_unaccepted_bidders(person)}
    return render(request, "deployments/work_places.html", context)


def _apply_posted_choice(request: HttpRequest) -> str:
    """Store the posted choice, and return what follows from it."""
    form = request.POST
    if "withdraw" in form:
        invoke_as_user(request, f"{CONSENT}/accept", {"Site": form["withdraw"], "Accept": False})
        return "Your secrets and files go to that site only if you name it. What runs there keeps running."
    if "only" not in form:
        accept_posted_sites(request)
        return "Your work may run there now." if "accept" in form else "Nothing has changed."
    team, only = form.get("team", ""), form["only"] == "1"
    invoke_as_user(request, f"{CONSENT}/own", {"Only": only, "Team": team})
    whose = f"The work of {team}" if team else "Your work"
    if only:
        return f"{whose} stays on the machines of this site. What runs elsewhere already keeps running."
    return f"{whose} may use the machines of other owners again."
