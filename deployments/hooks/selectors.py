"""The repositories that a deployment follows, and whether its hook counts."""

from datetime import datetime
from typing import Final

from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.services import authorize
from deployments.formats.repository import Repository
from deployments.hooks.statements import HookWaitsForStart, HookWaitsForUpdate
from deployments.models import Deployment, Hook
from deployments.rules import states
from deployments.rules.outcomes import Outcome
from deployments.selectors import describe_access_denial
from deployments.updates.selectors import UPDATE
from deployments.uploads.services import find_bundle_origin
from deployments.versions.selectors import load_version_ensemble

HOOK: Final = f"{UPDATE}/hook"
# Hooks whose calls wait: a new version would supersede an update, and would start what somebody has stopped.
HELD: Final = (
    Q(deployment__update__isnull=False)
    | (Q(deployment__desired=states.Desired.STOP) & ~Q(deployment__status__in=states.TERMINAL))
    | Q(deployment__outcome__in=(Outcome.STOPPED, Outcome.CANCELLED), deployment__asleep_at=None)
    | Q(deployment__outcome=Outcome.UNCONFIRMED)
)


def may_have_hook(deployment: Deployment) -> bool:
    """Say whether people of this site make the versions of a deployment."""
    return not deployment.site and not deployment.series


def map_repository_origins(deployment: Deployment) -> dict[str, Repository]:
    """Return the repositories of the wanted version, by the digests of their files."""
    specs = load_version_ensemble(deployment.version_id).allocations.values()
    digests = sorted({digest for spec in specs for digest in spec.workload.bundles})
    return {digest: origin for digest in digests if (origin := find_bundle_origin(deployment.owner, digest))}


def list_repository_addresses(deployment: Deployment) -> list[str]:
    """Return the addresses of the wanted version's repositories."""
    return sorted({origin.address for origin in map_repository_origins(deployment).values()})


def find_hook_hold_reason(hook: Hook) -> Statement | None:
    """Say why the calls of a hook wait for its deployment; None if they do not."""
    if not Hook.objects.filter(HELD, pk=hook.pk).exists():
        return None
    return HookWaitsForUpdate() if hook.deployment.update_id else HookWaitsForStart()


def find_hook_refusal(hook: Hook, now: datetime) -> Refusal | None:
    """Return why a hook does not count now; None if it does."""
    deployment, maker = hook.deployment, hook.maker
    people = {maker.pk, deployment.owner_id}
    if hook.expires_at is not None and hook.expires_at <= now:
        reason = "the hook has ended with the API token that made it"
    elif Identity.objects.filter(pk__in=people, user__is_active=True).count() < len(people):
        reason = "the account of the hook's maker, or of the deployment's owner, is closed"
    elif not authorize(maker, UPDATE).allowed or describe_access_denial(maker, deployment, UPDATE):
        reason = "the hook's maker may no longer change the deployment"
    else:
        return None
    return Refusal("hook_void", reason, status=403, hint=format_hook_renewal_hint(deployment))


def format_hook_renewal_hint(deployment: Deployment) -> str:
    """Return the advice to renew the hook of a deployment."""
    return f"get a new address: {DMS} deployments hook renew {deployment.pk[:8]}"
