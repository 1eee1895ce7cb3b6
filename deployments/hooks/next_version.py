"""The next version of a hook's deployment: the wanted one, with the newest commits and images."""

from collections.abc import Mapping
from dataclasses import replace

from django.db.models import Q

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.formats.repository import Repository
from deployments.hooks.selectors import format_hook_renewal_hint, map_repository_origins
from deployments.models import Hook
from deployments.secrets.services import add_git_login
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates.services import VersionChange, build_version_change
from deployments.uploads.services import fetch_git_repository
from deployments.versions.selectors import load_version_ensemble
from deployments.worker_interfaces import FetchedCommit


def build_hook_change(hook: Hook) -> tuple[VersionChange, list[str]]:
    """Return the change, and the commits of its repositories. Raise Refusal if a server does not answer.

    It begins with the stored ensemble, because the text lacks what the site has added, such as a limit of time.
    """
    deployment = hook.deployment
    fetched = {
        old: _fetch_repository(hook, origin) for old, origin in map_repository_origins(deployment).items()
    }
    digests = {old: new.bundle.digest for old, new in fetched.items()}
    source, wanted = deployment.source, load_version_ensemble(deployment.version_id)
    for old, new in digests.items():
        source = source.replace(old, new)
    specs = {name: _refresh_allocation(spec, source, digests) for name, spec in wanted.allocations.items()}
    triggers = ChangeTriggers.TAGS if hook.pull else ChangeTriggers.SECRETS
    change = build_version_change(
        deployment, hook.maker, replace(wanted, allocations=specs), source=source, triggers=triggers
    )
    return change, list(dict.fromkeys(checkout.commit for checkout in fetched.values()))


def find_rolled_back_version(change: VersionChange) -> int | None:
    """Return a version that somebody has rolled back, if the change would bring its files or images again."""
    deployment = change.deployment
    versions = deployment.versions.order_by("-number")
    new = _collect_digests(change.ensemble) - _collect_digests(load_version_ensemble(deployment.version_id))
    abandoned = Q(pk__in=[])
    for number, restored in versions.exclude(restores=None).values_list("number", "restores") if new else ():
        abandoned |= Q(number__gt=restored, number__lt=number)
    rows = versions.filter(abandoned).values_list("pk", "number")
    return next(
        (number for key, number in rows if not new.isdisjoint(_collect_digests(load_version_ensemble(key)))),
        None,
    )


def _collect_digests(ensemble: Ensemble) -> set[str]:
    """Return the digests of an ensemble's folders, and of the images that it names by theirs."""
    workloads = [spec.workload for spec in ensemble.allocations.values()]
    pins = {workload.image.partition("@")[2] for workload in workloads} - {""}
    return pins.union(*(workload.bundles for workload in workloads))


def _fetch_repository(hook: Hook, origin: Repository) -> FetchedCommit:
    """Fetch a repository. Colleagues may write any origin into a version, so only known ones get the maker's login."""
    private = add_git_login(hook.maker, origin)
    if origin.address in hook.repositories or not private.login:
        return fetch_git_repository(hook.maker, private)
    try:
        return fetch_git_repository(hook.maker, origin)
    except Refusal as refusal:
        detail = f"{refusal.detail}; the hook is older than this address, and uses no login for it"
        raise Refusal(
            refusal.code, detail, status=refusal.status, hint=format_hook_renewal_hint(hook.deployment)
        ) from None


def _refresh_allocation(spec: AllocationSpec, source: str, digests: Mapping[str, str]) -> AllocationSpec:
    """Return an allocation with the new files, and with its tag in place of an image that the site has pinned."""
    workload, build = spec.workload, spec.workload.build
    tag, _, pin = workload.image.partition("@")
    workload = replace(
        workload,
        image=tag if pin and pin not in source else workload.image,
        files=tuple(replace(file, bundle=digests.get(file.bundle, file.bundle)) for file in workload.files),
        build=build and replace(build, context=digests.get(build.context, build.context)),
    )
    return replace(spec, workload=workload)
