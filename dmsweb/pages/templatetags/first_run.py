"""The tag with which a page asks whether to offer the first run."""

from django import template

from capabilities.models import Identity
from deployments.models import Deployment
from dmsweb.site.behaviors import SET
from node.actors.invocation import can_invoke
from node.models import Onboarding, Peer

register = template.Library()


@register.filter
def finds_a_new_site(identity: Identity) -> bool:
    """Say whether the person may set the site up, and nobody has put it to work yet."""
    return can_invoke(identity, SET) and not any(
        kind.objects.exists() for kind in (Onboarding, Deployment, Peer)
    )
