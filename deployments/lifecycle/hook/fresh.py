"""The next version of a hook's deployment: the wanted one, with the newest commits and images."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from django.db.models import Q

from capabilities.rules.refusal import Refusal
from deployments.lifecycle.change.services import Change, change_of
from deployments.lifecycle.content.services import Counts
from deployments.lifecycle.hook.selectors import origins_of, renewal
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Hook
from deployments.outside import Fetched
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.formats.repository import Repository
from deployments.storage.files.services import fetch
from deployments.storage.secret.services import with_git_login


def change_fresh(hook: Hook) -> tuple[Change, list[str]]:
    """Return the change, and the commits of its repositories. Raise Refusal if a server does not answer.

    It begins with the stored ensemble, because the text lacks what the site has added, such as a limit of time.
    """
    deployment = hook.deployment
    fetched = {old: _fetched(hook, origin) for old, origin in origins_of(deployment).items()}
    digests = {old: new.bundle.digest for old, new in fetched.items()}
    source, wanted = deployment.source, ensemble_in(deployment.version_id)
    for old, new in digests.items():
        source = source.replace(old, new)
    specs = {name: _as_written(spec, source, digests) for name, spec in wanted.allocations.items()}
    counts = Counts.TAGS if hook.pull else Counts.SECRETS
    change = change_of(
        deployment, hook.maker, replace(wanted, allocations=specs), source=source, counts=counts
    )
    return change, list(dict.fromkeys(one.commit for one in fetched.values()))


def rolled_back(change: Change) -> int | None:
    """Return a version that somebody has rolled back, if the change would bring its files or images again."""
    deployment = change.deployment
    versions = deployment.versions.order_by("-number")
    new = _contents(change.ensemble) - _contents(ensemble_in(deployment.version_id))
    left = Q(pk__in=[])
    for number, restored in versions.exclude(restores=None).values_list("number", "restores") if new else ():
        left |= Q(number__gt=restored, number__lt=number)
    rows = versions.filter(left).values_list("pk", "number")
    return next((number for key, number in rows if not new.isdisjoint(_contents(ensemble_in(key)))), None)


def _contents(ensemble: Ensemble) -> set[str]:
    """Return the digests of an ensemble's folders, and of the images that it names by theirs."""
    listed = [spec.workload for spec in ensemble.allocations.values()]
    pins = {workload.image.partition("@")[2] for workload in listed} - {""}
    return pins.union(*(workload.bundles for workload in listed))


def _fetched(hook: Hook, origin: Repository) -> Fetched:
    """Fetch a repository. Colleagues may write any origin into a version, so only known ones get the maker's login."""
    private = with_git_login(hook.maker, origin)
    if origin.address in hook.repositories or not private.login:
        return fetch(hook.maker, private)
    try:
        return fetch(hook.maker, origin)
    except Refusal as refusal:
        detail = f"{refusal.detail}; the hook is older than this address, and uses no login for it"
        raise Refusal(refusal.code, detail, status=refusal.status, hint=renewal(hook.deployment)) from None


def _as_written(spec: AllocationSpec, source: str, digests: Mapping[str, str]) -> AllocationSpec:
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
