"""The waiting and stopped work that could not start without a version of a dataset."""

from collections import defaultdict
from contextlib import suppress

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.datasets.selectors import iter_dataset_mounts
from deployments.needs.data import resolve_datasets
from deployments.needs.watch import WatchedWork, describe_work
from deployments.secrets.users import filter_visible_consumers
from deployments.versions.pending_work import list_pending_work, list_stopped_work


def describe_dataset_users(viewer: Identity) -> dict[str, list[str]]:
    """Return the names of the work that the viewer may see, by the digest that its next start would mount."""
    digests = defaultdict[WatchedWork, set[str]](set)
    for work in (*list_pending_work(), *list_stopped_work()):
        with suppress(Refusal):  # it has lost a dataset already
            for mount in iter_dataset_mounts(resolve_datasets(work).allocations.values()):
                digests[work.by].add(mount.digest)
    names = defaultdict[str, list[str]](list)
    for user in filter_visible_consumers(viewer, list(digests)):
        for digest in digests[user]:
            names[digest].append(describe_work(user))
    return names
