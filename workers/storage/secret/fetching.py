"""Gets the secrets of an allocation when this node starts it: from the site's store, the host node, or another site.

They travel sealed for the key of the node that asks. If another site does not answer at a restart, the values of the
attempt before are used; a first start waits.
"""

from __future__ import annotations

import base64
import json
import secrets
import time
from dataclasses import replace

from celery import current_app
from redis import RedisError

from capabilities.key.rules.did import key_of
from capabilities.key.rules.keys import KeyFault
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, Job
from deployments.remote.services.routing import naming
from deployments.rules.paths import ensemble_path
from deployments.spec.ensemble.secrets import filled, secrets_of
from deployments.storage.secret.given import values_to_start
from deployments.storage.secret.rules.masking import NOTHING
from deployments.storage.secret.services import (
    Values,
    opened_values,
    sealed_values,
    secrets_given,
    values_before,
)
from node.models import Peer
from node.peers.services.sending import ask, of_peer
from node.selectors import host_node
from node.wake import node_queue
from node.workers.rules import on_worker_node
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.remote.nodes.pipes import Broken, Heartbeat, Pipe
from workers.storage.secret.keys import copies_of

GIVE = "workers.tasks.secrets.give"


class Awaited(Exception):
    """The site or node that has the secrets does not answer now. The text names it."""


def with_secrets(request: ExecutionRequest, allocation: Allocation) -> ExecutionRequest:
    """Return the request with the values of the secrets that the allocation names, and with its keys.

    Raise Awaited if they cannot be had now, and ExecutorError if another try would not help.
    """
    names, keys = secrets_of(allocation.declared), allocation.declared.keys
    if not names and not keys:
        return request
    try:
        values = _obtained(allocation, names) if names else {}
        covers = secrets_given(allocation, values) if names else NOTHING
        plain = {name: one.data for name, one in values.items()}
        workload = filled(request.workload, plain)
    except Refusal as refusal:
        raise ExecutorError(Cause.START_FAILED, f"its secrets are not available: {refusal.told}") from None
    copies = (*request.copies, *copies_of(keys, plain))
    return replace(request, workload=workload, covers=covers, copies=copies)


def _obtained(allocation: Allocation, names: set[str]) -> Values:
    try:
        return values_for(allocation)
    except Refusal as refusal:
        if refusal.status < 500 and refusal.status != 429:
            raise
        before = values_before(allocation, names)
        if before is None:
            raise Awaited(refusal.detail) from None
        return before


def values_for(allocation: Allocation) -> Values:
    """Return the secrets of an allocation. Raise Refusal, with a status of 500 or more if another try may help."""
    if on_worker_node():
        return _from_host(allocation)
    if allocation.deployment.site:
        return _from_orchestrator(allocation)
    return values_to_start(allocation)


def _from_orchestrator(allocation: Allocation) -> Values:
    site = allocation.deployment.site
    peer = Peer.objects.filter(did=site).first()
    if peer is None:
        raise Refusal("not_found", f"the site {site[:24]} is no longer known", status=404)
    asked = naming(allocation, Job.objects.get(pk=allocation.deployment_id)).wire()
    path = f"{ensemble_path(allocation.deployment_id)}/secrets"
    answer = ask(of_peer(peer), path, asked, timeout_s=NUMBERS.secrets_answer_s)
    return _opened(base64.b64decode((answer.payload or {}).get("Sealed") or ""))


def _from_host(allocation: Allocation) -> Values:
    """Ask the host node of this site through its queue."""
    name = secrets.token_hex(16)
    pipe, wanted = Pipe(f"{name}:out"), Heartbeat(f"{name}:wanted")
    until = time.monotonic() + NUMBERS.secrets_answer_s + NUMBERS.elsewhere_answer_s
    try:
        wanted.give()
        current_app.send_task(
            GIVE,
            args=[name, allocation.pk],
            queue=node_queue(host_node().pk),
            ignore_result=True,
            retry=False,
            expires=NUMBERS.elsewhere_answer_s,
        )
        while time.monotonic() < until:
            wanted.give()
            if message := pipe.take():
                kind, data = message
                if kind == "r":
                    raise Refusal(**json.loads(data))
                return _opened(data)
    except RedisError as fault:
        raise Refusal("node_away", f"the site's host node cannot be asked: {fault}", status=503) from fault
    finally:
        wanted.end()
        pipe.clear()
    raise Refusal("node_away", "the site's host node does not answer", status=503)


def _opened(sealed: bytes) -> Values:
    try:
        return opened_values(sealed)
    except (KeyFault, ValueError):
        raise Refusal("bad_answer", "the answer is not sealed for the key of this node", status=502) from None


def give(pipe: str, allocation_id: str) -> None:
    """Write the secrets of an allocation to a pipe, sealed for the node that runs it."""
    allocation = Allocation.objects.select_related("deployment", "owner", "node__identity").get(
        pk=allocation_id
    )
    out, wanted = Pipe(f"{pipe}:out"), Heartbeat(f"{pipe}:wanted")
    try:
        values = values_for(allocation)
        out.put("d", sealed_values(values, key_of(allocation.node.identity.did)), wanted=wanted.there)
    except Refusal as refusal:
        said = {name: getattr(refusal, name) for name in ("code", "detail", "status", "hint")}
        out.put("r", json.dumps(said).encode(), wanted=wanted.there)
    except Broken:
        return
