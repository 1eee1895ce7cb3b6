"""One notice to each owner of work when its machine goes offline, and one when it is back.

The first has the kind and the key of the operators' alarm, so an operator who owns the work gets only one of the two.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime

from capabilities.rules.product import DMS
from deployments.machines.selectors import OfflineWork, find_offline_work
from deployments.models import Allocation
from deployments.models.deployment import ARRAY_SERIES_PREFIX
from deployments.notices.rules import NAMES_SHOWN_MAX
from deployments.remote.rules.leases import LOST_TIMEOUT
from deployments.rules import states
from deployments.services.timeline import build_deployment_path
from node.models import Node
from node.notices.models import Notice
from node.notices.rules.kinds import Kind
from node.notices.services import notify_person
from node.pages.rules.local_time import format_local_time
from node.peers.models import Peer


def notify_of_offline_machines(now: datetime) -> set[str]:
    """Send the notices that are due. Return the DIDs of the sites and the ids of the nodes for which work waits."""
    instances = Allocation.objects.filter(
        deployment__status__in=states.LAUNCHED, deployment__site="", desired=states.Desired.RUN, leased=False
    )
    # An array runs such tasks again elsewhere.
    instances = instances.exclude(deployment__series__startswith=ARRAY_SERIES_PREFIX).select_related(
        "deployment", "owner"
    )
    waiting = defaultdict[tuple[str, int], list[OfflineWork]](list)
    for work in find_offline_work(instances):
        node = work.instance.node
        waiting[node.site if work.whole_site else str(node.pk), work.instance.owner_id].append(work)
    for (key, _), own_work in waiting.items():
        if now - own_work[0].absence.since > LOST_TIMEOUT:  # a shorter absence may be a restart
            _notify_owner(key, own_work, now)
    awaited = {key for key, _ in waiting}
    _notify_of_returns(awaited)
    return awaited


def _notify_owner(key: str, own_work: Sequence[OfflineWork], now: datetime) -> None:
    first = own_work[0]
    names = list({work.instance.deployment_id: work.instance.deployment.name for work in own_work}.values())
    names_text = ", ".join(sorted(names)[:NAMES_SHOWN_MAX])
    if len(names) > NAMES_SHOWN_MAX:
        names_text += f" and {len(names) - NAMES_SHOWN_MAX} more"
    notify_person(
        first.instance.owner,
        Kind.SITE_LOST if first.whole_site else Kind.NODE_LOST,
        key=key,
        title=f"{first.instance.node.name} is {first.absence.word}",
        text=f"It has been {first.absence.word} since {format_local_time(first.absence.since, now)}. "
        f"This work is on it, and may still be running: {names_text}. "
        f"To give it up, stop the work on its page or with {DMS} stop.",
        path=build_deployment_path(first.instance.deployment_id) if len(names) == 1 else "/deployments/",
    )


def _notify_of_returns(awaited: Collection[str]) -> None:
    notices = Notice.objects.filter(kind__in=(Kind.SITE_LOST, Kind.NODE_LOST)).exclude(key="")
    for notice in notices.exclude(key__in=awaited).select_related("to"):
        if name := _find_name_if_online(notice):
            text = "The pages of its work are up to date again."
            notify_person(
                notice.to,
                Kind.BACK_ONLINE,
                key=str(notice.pk),
                title=f"{name} is back",
                text=text,
                path=notice.path,
            )


def _find_name_if_online(notice: Notice) -> str | None:
    if notice.kind == Kind.NODE_LOST:
        online = Node.known.filter(pk=notice.key, lost_at=None, left_at=None)
        return online.values_list("name", flat=True).first()
    return next(
        (str(peer) for peer in Peer.objects.filter(did=notice.key) if peer.state == "reachable"), None
    )
