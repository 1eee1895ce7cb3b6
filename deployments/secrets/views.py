"""The page of secrets: who has which, what uses them, and the form that sets one. It never shows a value."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_http_methods, require_POST

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.secrets.selectors import require_own_secret, secrets_visible_to
from deployments.secrets.users import (
    classify_consumer,
    filter_visible_consumers,
    is_stopped,
    list_secret_consumers,
)
from deployments.sharing.teams import list_permitted_teams
from node.actors import invocation
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities
from node.pages.storage_lists import paginate_stored_rows

LIST = "/dms/node/deployment/secret/list"
SET = "/dms/node/deployment/secret/set"
DELETE = "/dms/node/deployment/secret/delete"
SORTS = {"name": "name", "owner": "owner__name", "changed": "changed_at"}
COLUMNS = (("name", "Secret"), ("owner", "Owner"), ("changed", "Changed"))


@never_cache
@sensitive_post_parameters("value")
@login_required
@require_http_methods(["GET", "HEAD", "POST"])
def secret_list(request: HttpRequest) -> HttpResponse:
    """Show the secrets that the person may see; a POST stores one."""
    return _store_secret(request) if request.method == "POST" else _render_page(request)


def _render_page(request: HttpRequest, refusal: Refusal | None = None) -> HttpResponse:
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    listing = paginate_stored_rows(
        secrets_visible_to(identity),
        request.GET.dict(),
        fields=("name", "owner__name", "team__name"),
        sorts=SORTS,
        default_sort="name",
    )
    rows = list(listing.page.object_list)
    users = list_secret_consumers(rows)
    seen = set(
        filter_visible_consumers(identity, [user for secret_users in users.values() for user in secret_users])
    )
    teams = list_permitted_teams(identity, SET)
    may_delete = invocation.can_invoke(identity, DELETE)
    context = {
        "listing": listing,
        "rows": [
            (
                row,
                [(classify_consumer(user), user, is_stopped(user)) for user in users[row.pk] if user in seen],
                may_delete and (row.owner_id == identity.pk or str(row.team) in teams),
            )
            for row in rows
        ],
        "columns": COLUMNS,
        "may_set": invocation.can_invoke(identity, SET),
        "teams": teams,
        "refusal": refusal,
        # The value is not among these: the page never sends one back.
        "form": {name: request.POST.get(name, "") for name in ("name", "team")} if refusal else {},
    }
    return render(request, "secrets/page.html", context, status=refusal.status if refusal else 200)


def _store_secret(request: HttpRequest) -> HttpResponse:
    form = request.POST
    payload = {
        "Name": form.get("name", "").strip(),
        # Browsers send line breaks as CR LF, which no key file has.
        "Secret": form.get("value", "").replace("\r\n", "\n"),
        "Team": form.get("team", ""),
        "Restart": bool(form.get("restart")),
    }
    try:
        response = invoke_as_user(request, SET, payload)
    except Refusal as refusal:
        return _render_page(request, refusal)
    messages.success(request, f"{response['Name']} is {'stored' if response['New'] else 'changed'}.")
    deployments = [
        user["Name"] for user in response["UsedBy"] if user["Kind"] == "deployment" and not user["Stopped"]
    ]
    if restarted := [entry["Name"] for entry in response["Restarts"] if not entry["Problem"]]:
        messages.info(request, f"Restarting with the new value: {', '.join(restarted)}.")
    elif deployments and not response["New"]:
        names = ", ".join(deployments)
        messages.info(request, f"Deployments that use it get the new value when they restart: {names}.")
    for entry in response["Restarts"]:
        if entry["Problem"]:
            messages.warning(request, f"Not restarted: {entry['Name']}: {entry['Problem']}.")
    return redirect("secrets")


@login_required
@require_POST
def secret_delete(request: HttpRequest, pk: int) -> HttpResponse:
    """Delete a secret."""
    row = get_object_or_404(secrets_visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        require_own_secret(get_caller_identity(request), row)
        force = bool(request.POST.get("force"))
        invoke_as_user(request, DELETE, {"Name": row.name, "Team": str(row.team or ""), "Force": force})
        messages.info(request, f"{row.full_name} is deleted.")
    return redirect("secrets")


urlpatterns = [
    path("", secret_list, name="secrets"),
    path("<int:pk>/delete/", secret_delete, name="secret-delete"),
]
