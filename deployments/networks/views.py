"""The tab Network of a deployment, and its forms that connect and disconnect computers."""

from typing import Final
from urllib.parse import urlencode

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.urls import reverse
from django.views.decorators.http import require_POST, require_safe

from capabilities.caller import get_caller_identity
from deployments.networks.behaviors import build_client_entries
from deployments.networks.client_services import find_network_refusal
from deployments.networks.overview import build_network_overview
from deployments.networks.rules.clients import CLIENT, NO_KEY
from deployments.networks.selectors import list_visible_subnet_clients
from deployments.pages.tabs.views import load_deployment_header, show_tab
from deployments.selectors import visible_to
from node.pages.requests import flash_refusals, invoke_as_user

NAMES_SHOWN: Final = 500


@require_safe
@login_required
def network(request: HttpRequest, pk: str) -> HttpResponse:
    """Show the names, machines and links of the private network, and the computers in it."""
    head = load_deployment_header(request, pk, "network")
    deployment = head.deployment
    clients = (
        build_client_entries(deployment, list_visible_subnet_clients(head.identity, deployment))
        if head.may.list_computers
        else []
    )
    overview = build_network_overview(deployment)
    return show_tab(
        head,
        "network",
        network=overview,
        names=overview.names[:NAMES_SHOWN],
        clients=clients,
        chosen=next((client for client in clients if client.id == request.GET.get("computer")), None),
        no_key=NO_KEY,
        closed=find_network_refusal(deployment),
    )


@require_POST
@login_required
def connect(request: HttpRequest, pk: str) -> HttpResponse:
    """Add a computer by its public key, and lead to its configuration."""
    get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    address, form = reverse("deployment-network", args=[pk]), request.POST
    with flash_refusals(request):
        payload = {"PublicKey": form.get("public_key", ""), "Name": form.get("name", "").strip()}
        response = invoke_as_user(
            request, f"{CLIENT}/new", {"ID": pk, "ForS": form.get("for_s") or None, **payload}
        )
        address += f"?{urlencode({'computer': response['ID']})}"
    return redirect(address)


@require_POST
@login_required
def disconnect(request: HttpRequest, pk: str) -> HttpResponse:
    """Take a computer out of the network."""
    get_object_or_404(visible_to(get_caller_identity(request)), pk=pk)
    with flash_refusals(request):
        invoke_as_user(request, f"{CLIENT}/end", {"ID": pk, "Client": request.POST.get("computer", "")})
        messages.info(request, "The computer is disconnected.")
    return redirect("deployment-network", pk=pk)
