"""Stores the newest progress bar of a task."""

from deployments.jobs.rules.progress import ProgressBar, dump_progress_bar, load_progress_bar
from deployments.models import Allocation
from node.pages.live import publish_live_update


def store_progress_bar(allocation: Allocation, bar: ProgressBar) -> None:
    """Store the bar if it has changed, and update open pages.

    This wakes neither the engine nor another site: a provider's next regular report has the bar.
    """
    stored = load_progress_bar(allocation.progress_bar)
    if stored is not None and stored.model_copy(update={"at": bar.at}) == bar:
        return
    allocation.progress_bar = dump_progress_bar(bar)
    Allocation.objects.filter(pk=allocation.pk).update(progress_bar=allocation.progress_bar)
    groups = [f"deployment.{allocation.deployment_id}"]
    # Lists show only these two.
    if stored is None or (stored.description, stored.percent) != (bar.description, bar.percent):
        groups.append(f"identity.{allocation.owner_id}")
    publish_live_update(*groups)
