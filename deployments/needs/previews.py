"""Names the work that would lose something if a selection were stopped or deleted, or a machine or site left."""

from collections.abc import Callable, Iterator, Set

from django.db import transaction
from django.db.models.functions import Coalesce

from capabilities.models import Identity
from capabilities.selectors import get_site_identity
from deployments.chains.selectors import list_open_waits
from deployments.models import Array, Deployment
from deployments.needs.checks import find_container_needs
from deployments.needs.commands import MACHINE, OTHER_WORK
from deployments.needs.watch import Need, describe_work, start_needs_watch
from deployments.rules.states import Desired
from deployments.versions.pending_work import list_pending_work
from node.models import Node, Onboarding


def preview_stop(caller: Identity, keys: Set[str]) -> list[str]:
    """Return the warnings about stopping the work with these ids. Nothing changes."""
    return _preview_change(caller, keys, _mark_stopped)


def preview_deletion(caller: Identity, keys: Set[str]) -> list[str]:
    """Return the warnings about deleting the work with these ids. Nothing changes."""
    return _preview_change(caller, keys, _mark_deleted)


def _preview_change(caller: Identity, keys: Set[str], change: Callable[[Set[str]], None]) -> list[str]:
    def find_needs_of_others() -> Iterator[Need]:
        return (need for find_needs in OTHER_WORK for need in find_needs() if need.work.pk not in keys)

    if (recheck := start_needs_watch([find_needs_of_others], caller)) is None:
        return []
    with transaction.atomic():
        change(keys)
        warnings = recheck()
        transaction.set_rollback(True)
    return warnings


def _mark_stopped(keys: Set[str]) -> None:
    # Work that needs the success of stopped work ends too, and so on down the chain.
    while keys:
        Deployment.objects.filter(pk__in=keys).update(desired=Desired.STOP, asleep_at=None, off_hours_at=None)
        Array.objects.filter(pk__in=keys).update(stopping=True)
        waits = list_open_waits().filter(after__in=keys, met=False, any_end=False)
        keys = set(waits.annotate(waiter=Coalesce("deployment", "array")).values_list("waiter", flat=True))


def _mark_deleted(keys: Set[str]) -> None:
    Deployment.objects.filter(pk__in=keys).update(delete_wanted=True, asleep_at=None, off_hours_at=None)
    # An array may have 100,000 tasks, and only matters here if something waits for it.
    awaited = list_open_waits().filter(after__in=keys, met=False).values("after")
    Array.objects.filter(pk__in=awaited).delete()


def preview_leaving(node: Node, *, data_only: bool = False) -> list[str]:
    """Return what work would lose if a machine left the site."""
    finders = (find_container_needs,) if data_only else MACHINE
    if (recheck := start_needs_watch(finders, get_site_identity())) is None:
        return []
    with transaction.atomic():
        Onboarding.objects.filter(node=node).delete()
        warnings = recheck()
        transaction.set_rollback(True)
    return warnings


def preview_site_end(*, purge: bool) -> list[str]:
    """Return what work would lose if the site's only host were uninstalled, with its data or without."""
    fate = "it is deleted" if purge else "nothing starts it until the site is installed again"
    fates = {work.by: fate for work in list_pending_work()}
    if purge:
        fates |= {
            need.work: "it is deleted with what it wrote outside volumes" for need in find_container_needs()
        }
    return [f"{describe_work(work)}: {text}" for work, text in fates.items()]
