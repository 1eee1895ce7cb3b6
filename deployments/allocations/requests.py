"""Finds what the address of a page names, for the views of several parts."""

from django.http import Http404
from django.shortcuts import get_object_or_404

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.selectors import get_allocation_by_name, visible_to


def get_allocation_or_404(identity: Identity, deployment_id: str, name: str) -> Allocation:
    """Return an allocation of a deployment that the identity may see."""
    deployment = get_object_or_404(visible_to(identity), pk=deployment_id)
    try:
        return get_allocation_by_name(deployment, name)
    except Refusal as refusal:
        raise Http404(refusal.detail) from refusal
