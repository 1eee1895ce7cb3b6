"""Gets the secrets of an allocation when this node starts it: from the site's store, the host node, or another site.

They travel sealed for the key of the node that asks. If another site does not answer at a restart, the values of the
attempt before are used; a first start waits.
"""

import base64
from dataclasses import replace

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import decode_did_key
from capabilities.key.rules.keys import InvalidKeyError
from capabilities.rules.refusal import Refusal
from deployments.ensemble.secrets import inject_secrets, list_allocation_secrets
from deployments.models import Allocation, Job
from deployments.remote.services.routing import build_instance_reference
from deployments.rules.paths import build_ensemble_path
from deployments.secrets.issued_values import issue_instance_secrets
from deployments.secrets.rules.masking import NO_MASKS
from deployments.secrets.services import (
    SecretValues,
    find_last_attempt_secrets,
    record_secrets_for_masking,
    seal_secret_values,
    unseal_secret_values,
)
from deployments.versions.selectors import find_readable_ensemble
from node.hosts.selectors import get_leader_node
from node.models import Peer
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.workers.rules import is_on_worker_node
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.secrets.keys import build_key_copies
from workers.streams.node import request_from_node
from workers.streams.stream_requests import Secrets


class SecretsUnavailableError(Exception):
    """The site or node that has the secrets does not answer now. The text names it."""


def attach_secrets(request: ExecutionRequest, allocation: Allocation) -> ExecutionRequest:
    """Return the request with the values of the secrets that the allocation names, and with its keys.

    Raise SecretsUnavailableError if they cannot be had now, and ExecutorError if another try would not help.
    """
    names, keys = list_allocation_secrets(allocation.parsed_spec), allocation.parsed_spec.keys
    writes_keys = bool(keys) or _may_have_former_keys(request, allocation)
    if not names and not writes_keys:
        return request
    try:
        values = _fetch_or_reuse_values(allocation, names) if names else {}
        covers = record_secrets_for_masking(allocation, values) if names else NO_MASKS
        plain = {name: value.data for name, value in values.items()}
        workload = inject_secrets(request.workload, plain)
    except Refusal as refusal:
        raise ExecutorError(
            Cause.START_FAILED, f"its secrets are not available: {refusal.detail_with_hint}"
        ) from None
    service = allocation.parsed_spec.service
    key_files = (
        build_key_copies(keys, plain, service, _list_services(allocation) - {service}) if writes_keys else ()
    )
    places = {place for place, _ in key_files} | {file.path for file in request.workload.files if file.secret}
    return replace(
        request,
        workload=workload,
        covers=covers,
        copies=(*request.copies, *key_files),
        secret_places=frozenset(places),
    )


def _may_have_former_keys(request: ExecutionRequest, allocation: Allocation) -> bool:
    """Say whether a volume may hold the keys of an earlier instance, also of a replaced deployment."""
    if (
        not request.mounts
        or request.workload.read_only
        or not allocation.parsed_spec.abilities.receives_files
    ):
        return False
    return Allocation.objects.filter(
        owner=allocation.owner_id,
        deployment__name=allocation.deployment.name,
        name=allocation.name,
        spec__keys__0__isnull=False,
    ).exists()


def _list_services(allocation: Allocation) -> set[str]:
    ensemble = find_readable_ensemble(allocation.version_id)
    return {spec.service for spec in ensemble.allocations.values()} if ensemble else set()


def _fetch_or_reuse_values(allocation: Allocation, names: set[str]) -> SecretValues:
    try:
        return fetch_allocation_secrets(allocation)
    except Refusal as refusal:
        if refusal.status < 500 and refusal.status != 429:
            raise
        before = find_last_attempt_secrets(allocation, names)
        if before is None:
            raise SecretsUnavailableError(refusal.detail) from None
        return before


def fetch_allocation_secrets(allocation: Allocation) -> SecretValues:
    """Return the secrets of an allocation. Raise Refusal, with a status of 500 or more if another try may help."""
    if is_on_worker_node():
        return _unseal(request_from_node(get_leader_node(), Secrets(allocation.pk)))
    if allocation.deployment.site:
        return _fetch_from_orchestrator(allocation)
    return issue_instance_secrets(allocation)


def _fetch_from_orchestrator(allocation: Allocation) -> SecretValues:
    site = allocation.deployment.site
    peer = Peer.objects.filter(did=site).first()
    if peer is None:
        raise Refusal("not_found", f"the site {site[:24]} is no longer known", status=404)
    request = build_instance_reference(allocation, Job.objects.get(pk=allocation.deployment_id)).wire()
    path = f"{build_ensemble_path(allocation.deployment_id)}/secrets"
    response = invoke_peer(build_peer_destination(peer), path, request, timeout_s=NUMBERS.secrets_answer_s)
    return _unseal(base64.b64decode((response.payload or {}).get("Sealed") or ""))


def _unseal(sealed: bytes) -> SecretValues:
    try:
        return unseal_secret_values(sealed)
    except InvalidKeyError, ValueError:
        raise Refusal("bad_answer", "the answer is not sealed for the key of this node", status=502) from None


def seal_secrets_for_node(allocation: Allocation) -> bytes:
    """Return the secrets of an allocation, sealed for the worker node that runs it."""
    return seal_secret_values(
        fetch_allocation_secrets(allocation), decode_did_key(allocation.node.identity.did)
    )
