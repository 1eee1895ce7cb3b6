"""A planned absence of this site: other sites run its work for longer than a lease, and it does not replace them.

Without this, each upgrade that takes longer than a lease would end the work that may be placed anew elsewhere.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from django.conf import settings
from django.db import connections
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.billing.cost.services.budgets import compute_budget_share_s
from deployments.models import Part
from deployments.remote.messages import StateRequest
from deployments.remote.services.leases import lease_of
from deployments.rules.paths import ensemble_path
from node.models import Peer
from node.peers.selectors.names import get_site_name
from node.peers.services.sending import build_peer_destination, invoke_peer

AT_ONCE = 16


def leases_extend(seconds: float) -> list[str]:
    """Give all work on other sites a lease of at least `seconds`; return the names of sites that did not hear of it.

    All messages until then give such a lease, too: a file in the home tells the site's processes.
    """
    settings.DMS_HOME.absent_until.write_text(str(time.time() + seconds))
    with ThreadPoolExecutor(AT_ONCE, "absence") as pool:
        return sorted(
            {get_site_name(part.site) for part, heard in pool.map(_extended, _leased()) if not heard}
        )


def parts_hold(seconds: float) -> None:
    """Count no site with such a lease as lost before it ends, as if it had been heard of then. The site is stopped."""
    until = timezone.now() + timedelta(seconds=seconds)
    for part in _leased():
        Part.objects.filter(pk=part.pk).update(heard_at=until, next_at=timezone.now())


def _leased() -> Iterator[Part]:
    for part in Part.objects.filter(state=Part.State.ALLOCATED):
        if lease_of(part).leased:
            yield part


def _extended(part: Part) -> tuple[Part, bool]:
    peer = Peer.objects.filter(did=part.site).first()
    budget_s = compute_budget_share_s(part, timezone.now())
    question = StateRequest(epoch=part.epoch, lease_s=lease_of(part).seconds, budget_s=budget_s).wire()
    try:
        if peer is None:
            return part, False
        path = f"{ensemble_path(part.deployment_id)}/state"
        invoke_peer(build_peer_destination(peer), path, question, timeout_s=NUMBERS.part_ask_timeout_s)
    except Refusal:
        return part, False
    finally:
        connections.close_all()
    return part, True
