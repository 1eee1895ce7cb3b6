"""Pages of accounts, roles, organisations and teams."""

from collections.abc import Callable
from typing import Any

from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Membership
from capabilities.people.rules import describe_role
from capabilities.people.services import MANAGERS
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root
from dmsweb.accounts.roles import list_roles
from node.actors import invocation
from node.pages.requests import flash_refusals, flash_success, invoke_as_user, require_page_capabilities
from node.site.rules import find_loopback_only_host

LIST = "/dms/user/list"
ROLES = "/dms/role/list"
INVITE = "/dms/user/invite"
INVITATIONS = "/dms/user/invitation/list"
TEAMS = "/dms/team/list"
# The behaviors that forms of these pages may invoke, each with a function that makes the request from the fields.
ACTIONS: dict[str, Callable[[QueryDict], dict[str, Any]]] = {
    "/dms/user/add": lambda form: {"Name": form.get("name", ""), "Role": form.get("role", "")},
    "/dms/user/role": lambda form: {"Name": form.get("name", ""), "Role": form.get("role", "")},
    "/dms/user/disable": lambda form: {"Name": form.get("name", "")},
    "/dms/user/enable": lambda form: {"Name": form.get("name", "")},
    "/dms/role/set": lambda form: {
        "Name": form.get("name", ""),
        "Title": form.get("title", ""),
        "Capabilities": form.get("capabilities", "").split(),
    },
    "/dms/user/invitation/revoke": lambda form: {"ID": form.get("name", "")},
    "/dms/role/remove": lambda form: {"Name": form.get("name", "")},
    "/dms/organisation/new": lambda form: {"Name": form.get("name", "")},
    "/dms/organisation/remove": lambda form: {"Name": form.get("name", "")},
    "/dms/organisation/open": lambda form: {"Name": form.get("name", ""), "Open": bool(form.get("open"))},
    "/dms/organisation/join": lambda form: {
        "Name": form.get("name", ""),
        "Withdraw": bool(form.get("withdraw")),
    },
    "/dms/organisation/member": lambda form: {
        "Organisation": form.get("name", ""),
        "User": form.get("user", ""),
        "Level": form.get("place", ""),
    },
    "/dms/team/new": lambda form: {"Name": f"{form.get('organisation', '')}/{form.get('name', '')}"},
    "/dms/team/remove": lambda form: {"Name": form.get("name", "")},
    "/dms/team/member": lambda form: {
        "Team": form.get("name", ""),
        "User": form.get("user", ""),
        "Role": form.get("place", ""),
    },
}
# The page shows these sentences after a successful action.
CONFIRMATIONS = {
    "/dms/user/add": "The account {name} is created.",
    "/dms/user/role": "The role of {name} is changed.",
    "/dms/user/disable": "The account {name} is disabled.",
    "/dms/user/enable": "The account {name} is enabled.",
    "/dms/role/set": "The role {name} is saved.",
    "/dms/user/invitation/revoke": "The invitation is revoked.",
    "/dms/role/remove": "The role {name} is removed.",
    "/dms/organisation/new": "The organisation {name} is created.",
    "/dms/organisation/remove": "The organisation {name} is removed.",
    "/dms/organisation/open": "Who may ask to join {name} is changed.",
    "/dms/organisation/join": "Your request to join {name} is updated.",
    "/dms/organisation/member": "The members of {name} are changed.",
    "/dms/team/new": "The team {name} is created.",
    "/dms/team/remove": "The team {name} is removed.",
    "/dms/team/member": "The members of {name} are changed.",
}


@require_safe
@login_required
def teams(request: HttpRequest) -> HttpResponse:
    """Show the organisations of the person, with their members and teams."""
    require_page_capabilities(request, TEAMS)
    root = is_root(get_caller_identity(request))
    response = invoke_as_user(request, TEAMS, {})
    organisations = response["Organisations"]
    role_names = [role.name for role in list_roles()]
    for organisation in organisations:
        organisation["LooksAfter"] = root or organisation["Level"] in MANAGERS
        organisation["Grouped"] = _group_member_names(
            organisation["Members"], "Level", Membership.Level.values
        )
        for team in organisation["Teams"]:
            team["Grouped"] = _group_member_names(team["Members"], "Role", role_names)
    context = {
        "organisations": organisations,
        "open": response["Open"],
        "roles": role_names,
        # The first one is preselected, so it must be the one with the fewest rights.
        "levels": Membership.Level.values[::-1],
    }
    return render(request, "pages/teams.html", context)


def _group_member_names(
    members: list[dict[str, str]], by: str, order: list[str]
) -> list[tuple[str, list[str]]]:
    """Return the names of the members for each level or role that somebody has."""
    groups = ((group, [member["Name"] for member in members if member[by] == group]) for group in order)
    return [(group, names) for group, names in groups if names]


@require_safe
@login_required
def people(request: HttpRequest) -> HttpResponse:
    """Show the accounts with their roles, and all roles."""
    require_page_capabilities(request, LIST)
    return _render_people_page(request)


def _render_people_page(request: HttpRequest, invited: str = "") -> HttpResponse:
    link = request.build_absolute_uri(invited) if invited else ""
    context = {
        "invited": link,
        "only_here": find_loopback_only_host([link]),
        "invitations": _list_if_allowed(request, INVITATIONS, "Invitations"),
        "users": _list_if_allowed(request, LIST, "Users"),
        "roles": [
            role | {"Title": describe_role(role["Name"], role["Title"])}
            for role in _list_if_allowed(request, ROLES, "Roles")
        ],
        "role_names": [role.name for role in list_roles()],
    }
    return render(request, "pages/people.html", context)


def _list_if_allowed(request: HttpRequest, path: str, field: str) -> list[Any]:
    """Return a list if the person may see it.

    A refused list must not hide an invitation link, which is shown only once.
    """
    return (
        invoke_as_user(request, path, {})[field]
        if invocation.can_invoke(get_caller_identity(request), path)
        else []
    )


@require_POST
@login_required
def people_do(request: HttpRequest) -> HttpResponse:
    """Invoke the behavior that a form of the page names."""
    path = request.POST.get("do", "")
    with flash_refusals(request):
        if path == INVITE:
            payload = {name: request.POST.get(name.lower(), "") for name in ("Role", "Name", "Team")}
            # The link is shown in this answer and never again.
            return _render_people_page(request, invoke_as_user(request, INVITE, payload)["Link"])
        if path not in ACTIONS:
            raise Refusal("invalid_request", f"this page cannot invoke {path[:80]!r}")
        response = invoke_as_user(request, path, ACTIONS[path](request.POST))
        flash_success(request, CONFIRMATIONS[path].format(name=request.POST.get("name", "")[:150]), response)
    return redirect("teams" if path.startswith(("/dms/team/", "/dms/organisation/")) else "people")
