"""The page "Machines": the pool, and the command that adds a machine to this site."""

from django import forms
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods, require_safe

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root
from deployments.machines.messages import PoolRequest, PoolResponse
from deployments.machines.pool import build_machine_pool
from deployments.machines.pool_behaviors import POOL
from node.actors.invocation import can_invoke
from node.hosts.rules import get_own_leader_term
from node.pages.requests import invoke_as_user, invoke_as_user_typed
from node.peers.services.peers import list_own_addresses
from node.site.rules import find_loopback_only_host, list_invitation_warnings

HOSTS = "/dms/node/hosts/list"
INVITE = "/dms/node/workers/invite"


class PoolFilterForm(forms.Form):
    """The query of the page. A value that cannot be read filters nothing."""

    gpu = forms.BooleanField(required=False)
    no_charge = forms.BooleanField(required=False)
    cores = forms.FloatField(required=False, min_value=0, max_value=1e6)
    memory_gib = forms.FloatField(required=False, min_value=0, max_value=1e9)


def load_visible_pool(request: HttpRequest, query: PoolRequest) -> PoolResponse:
    """Return the pool. Whoever may not plan sees only this site's machines."""
    if not can_invoke(identity := get_caller_identity(request), POOL):
        return build_machine_pool(identity, query)
    pool = invoke_as_user_typed(request, POOL, query.wire())
    assert isinstance(pool, PoolResponse)
    return pool


@require_safe
@login_required
def machines(request: HttpRequest) -> HttpResponse:
    """Show the pool."""
    return _render_pool(request)


def _render_pool(request: HttpRequest, status: int = 200, **extra_context: object) -> HttpResponse:
    (filters := PoolFilterForm(request.GET)).is_valid()
    # The page comes at once with the last answers. Its live updates wait for new ones.
    refresh = "X-Live" in request.headers or "ask" in request.GET
    query = PoolRequest.model_validate({**filters.cleaned_data, "ask": refresh})
    pool = load_visible_pool(request, query)
    lenders = [site for site in pool.sites if site.did]
    context = {
        "pool": pool,
        "asked": query,
        "own": [machine for site in pool.sites if not site.did for machine in site.machines],
        "lenders": lenders,
        "lent": sum(len(site.machines) for site in lenders),
        "may_invite": is_root(get_caller_identity(request)),
        "hosts": invoke_as_user_typed(request, HOSTS, {})
        if get_own_leader_term() and can_invoke(get_caller_identity(request), HOSTS)
        else None,
    }
    return render(request, "node/list.html", context | extra_context, status=status)


@never_cache
@login_required
@require_http_methods(["GET", "POST"])
def machine_invite(request: HttpRequest) -> HttpResponse:
    """Create the command for another machine, and show it this one time."""
    if request.method != "POST":
        return _render_pool(request)
    name = request.POST.get("node", "").strip()
    try:
        invitation, addresses = (
            invoke_as_user(request, INVITE, {"Node": name, "Host": "host" in request.POST}),
            list_own_addresses(),
        )
        # The page has its own words for this warning, with a link.
        invitation["Warnings"] = [
            text for text in invitation["Warnings"] if text not in list_invitation_warnings(addresses)
        ]
        return _render_pool(
            request, made=invitation, made_for=name, only_here=find_loopback_only_host(addresses)
        )
    except Refusal as refusal:
        return _render_pool(request, refusal.status, invite_refusal=refusal, made_for=name)
