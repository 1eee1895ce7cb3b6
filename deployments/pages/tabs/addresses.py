"""The two addresses of each page of a deployment.

`/deployments/ID/logs/` never means another deployment. Links from other pages, forms and live updates use it.
`/deployments/OWNER/NAME/logs/` is the one that people see, because a browser is led there. If the name means another
deployment of the owner, or cannot stand in an address, the address has `NAME~1a2b3c4d` with the beginning of the id.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import wraps

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import NoReverseMatch, URLPattern, path, register_converter, resolve, reverse
from django.urls.converters import StringConverter
from django.utils.text import slugify
from django.views.decorators.http import require_safe

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment
from deployments.selectors import ID_LENGTH, ID_SHORT, deployment_get, visible_to
from node.actors import invocation
from node.pages.requests import require_page_capabilities

INFO = "/dms/node/deployment/info"
PLAIN = re.compile(r"\w[\w.@+-]*", re.ASCII)
WITH_ID = re.compile(rf".*~([0-9a-f]{{{ID_SHORT}}})")
View = Callable[..., HttpResponse]


class OwnerConverter(StringConverter):
    """Matches a part of an address that is no id, so that `ID/terminal/logs/` is not read as `OWNER/NAME/logs/`."""

    regex = rf"(?![0-9a-f]{{{ID_LENGTH}}}/)[^/]+"


register_converter(OwnerConverter, "owner")


@dataclass(frozen=True, slots=True)
class DeploymentUrls:
    """The addresses of one deployment's pages. `key` is its owner and name, or else its id."""

    key: tuple[str, ...]

    def reverse_route(self, route: str = "deployment", *more: object) -> str:
        """Return the address of a page, by the name of its route."""
        return reverse(route, args=[*self.key, *more])


def build_deployment_urls(identity: Identity, deployment: Deployment) -> DeploymentUrls:
    """Return the shortest addresses that lead this person to this deployment."""
    owner = deployment.owner.name
    if deployment.owner.user_id and PLAIN.fullmatch(owner):
        plain = PLAIN.fullmatch(deployment.name)
        name_with_id = f"{deployment.name if plain else slugify(deployment.name)}~{deployment.pk[:ID_SHORT]}"
        for name in (deployment.name, name_with_id) if plain else (name_with_id,):
            with suppress(Refusal):
                if _is_free(owner, name) and _resolve_named_deployment(identity, owner, name) == deployment:
                    return DeploymentUrls((owner, name))
    return DeploymentUrls((deployment.pk,))


def _is_free(owner: str, name: str) -> bool:
    """Say whether no other route takes the address, as `ID/logs/` does for a deployment called `logs`."""
    with suppress(NoReverseMatch):
        return "owner" in resolve(reverse("deployment", args=[owner, name])).kwargs
    return False


def _resolve_named_deployment(identity: Identity, owner: str, name: str) -> Deployment:
    """Return the deployment that an address names. Raise Refusal as `deployment_get` does."""
    if marked := WITH_ID.fullmatch(name):
        rows = visible_to(identity).filter(owner__name=owner, pk__startswith=marked[1])
        if deployment := rows.order_by("created_at").first():
            return deployment
    return deployment_get(identity, f"{owner}/{name}")


def make_id_route(tail: str, view: View, route: str) -> URLPattern:
    """Return the route of a page with the id. It leads a browser, and anybody who typed a name, to the named one."""

    @wraps(view)
    def page(request: HttpRequest, pk: str, **more: object) -> HttpResponse:
        # Scripts do not ask for HTML by name. They get the page where they asked for it.
        accepts_html = "text/html" in request.headers.get("Accept", "")
        if (
            request.method == "GET"
            and (accepts_html or len(pk) != ID_LENGTH)
            and request.user.is_authenticated
        ):
            try:
                if target := _compute_redirect_target(
                    request, pk, route, *more.values(), accepts_html=accepts_html
                ):
                    return redirect(target)
            except Refusal as refusal:
                return _handle_lookup_refusal(request, refusal)
        return view(request, pk, **more)

    return path(f"<str:pk>/{tail}", page, name=route)


def _compute_redirect_target(
    request: HttpRequest, key: str, route: str, *more: object, accepts_html: bool
) -> str:
    """Return the address to which a request is led; empty if it stays."""
    identity = get_caller_identity(request)
    if not invocation.can_invoke(identity, INFO):
        return ""
    whole = request.path.removeprefix(reverse("deployments")).strip("/")
    # `bob/logs` is the tab of a deployment called bob, or else bob's deployment called logs.
    for lookup_key, page in ((key, (route, *more)), (whole, ("deployment",))):
        try:
            deployment = deployment_get(identity, lookup_key)
        except Refusal as refusal:
            if refusal.code != "not_found":
                raise
            continue
        if deployment.pk == key and not accepts_html:
            return ""
        target = build_deployment_urls(identity, deployment).reverse_route(str(page[0]), *page[1:])
        query = f"?{request.GET.urlencode()}" if request.GET else ""
        return "" if target == request.path else target + query
    return ""


def make_name_route(tail: str, view: View, route: str) -> URLPattern:
    """Return the route of a page with the name. It takes no form: by then the name may mean another deployment."""

    @require_safe
    @login_required
    def page(request: HttpRequest, owner: str, name: str, **more: object) -> HttpResponse:
        require_page_capabilities(request, INFO)
        try:
            deployment = _resolve_named_deployment(get_caller_identity(request), owner, name)
        except Refusal as refusal:
            return _handle_lookup_refusal(request, refusal)
        return view(request, deployment.pk, **more)

    return path(f"<owner:owner>/<str:name>/{tail}", page, name=route)


def _handle_lookup_refusal(request: HttpRequest, refusal: Refusal) -> HttpResponse:
    """Lead to the list if a name may mean several deployments."""
    if refusal.code == "not_found":
        raise Http404(refusal.detail) from refusal
    messages.error(request, refusal.detail_with_hint)
    return redirect("deployments")


def build_permalink(request: HttpRequest, deployment: Deployment) -> str:
    """Return the address of the requested page with the id, and with the request's query."""
    match = resolve(request.path_info)
    more = [value for name, value in match.kwargs.items() if name not in ("pk", "owner", "name")]
    query = f"?{request.GET.urlencode()}" if request.GET else ""
    return reverse(match.view_name, args=[deployment.pk, *more]) + query
