"""The warnings of `worker leave` and `uninstall`. They name all work: their caller can read the database anyway."""

from django.db import transaction

from capabilities.selectors import get_site_identity
from deployments.needs.commands import MACHINE
from deployments.needs.data import find_container_needs
from deployments.needs.watch import describe_work, start_needs_watch
from deployments.versions.pending_work import list_pending_work
from node.models import Node, Onboarding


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
