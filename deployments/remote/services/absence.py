"""A planned absence of this site: other sites run its work for longer than a lease, and it does not replace them.

Without this, each upgrade that takes longer than a lease would end the work that may be placed anew elsewhere.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from django.conf import settings
from django.db import connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.costs.services.budgets import compute_budget_share_s
from deployments.models import Part
from deployments.remote.messages import StateRequest
from deployments.remote.services.parts import load_part_lease
from deployments.rules.paths import build_ensemble_path
from node.models import Peer
from node.peers.selectors.names import get_site_name
from node.peers.services.sending import build_peer_destination, invoke_peer

MAX_THREADS = 16


def extend_remote_leases(seconds: float) -> list[str]:
    """Give all work on other sites a lease of at least `seconds`; return the names of sites that did not hear of it.

    All messages until then give such a lease, too: a file in the home tells the site's processes.
    """
    settings.DMS_HOME.absent_until_file.write_text(str(time.time() + seconds))
    with ThreadPoolExecutor(MAX_THREADS, "absence") as pool:
        return sorted(
            {
                get_site_name(part.site)
                for part, delivered in pool.map(_send_lease_extension, _iter_leased_parts())
                if not delivered
            }
        )


def postpone_loss_detection(seconds: float) -> None:
    """Count no site with such a lease as lost before it ends, as if it had been heard of then. The site is stopped."""
    until = timezone.now() + timedelta(seconds=seconds)
    for part in _iter_leased_parts():
        Part.objects.filter(pk=part.pk).update(heard_at=until, next_at=timezone.now())


def _iter_leased_parts() -> Iterator[Part]:
    for part in Part.objects.filter(state=Part.State.ALLOCATED):
        if load_part_lease(part).leased:
            yield part


def _send_lease_extension(part: Part) -> tuple[Part, bool]:
    peer = Peer.objects.filter(did=part.site).first()
    budget_s = compute_budget_share_s(part, timezone.now())
    request = StateRequest(epoch=part.epoch, lease_s=load_part_lease(part).seconds, budget_s=budget_s).wire()
    try:
        if peer is None:
            return part, False
        path = f"{build_ensemble_path(part.deployment_id)}/state"
        invoke_peer(build_peer_destination(peer), path, request, timeout_s=NUMBERS.part_ask_timeout_s)
    except Refusal:
        return part, False
    finally:
        connections.close_all()
    return part, True
