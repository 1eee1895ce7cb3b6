"""Run an allowed invocation: parse the request, call the handler, write the audit log.

1. The behavior's own type parses the request; a refusal names every bad field.
2. The handler runs. Its Refusals pass through unchanged. `impact.py` warns about waiting work that it affects.
   `idempotency.py` answers a repeated request from its stored response, which is not audited again.
3. Any other exception is an internal error: the traceback is logged, and the response has the request id.
4. The audit log gets an entry when the invocation was refused or failed, or when the behavior changes something.
"""

import difflib
import json
import logging
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from django.core.serializers.json import DjangoJSONEncoder

from capabilities.anchor.rules.context import AccessDecision
from capabilities.audit.recorder import record_changes
from capabilities.audit.rules import redact_secrets
from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry
from capabilities.rules.database_faults import find_database_refusal
from capabilities.rules.full_disk import find_disk_full_refusal
from capabilities.rules.refusal import Refusal
from capabilities.services import record_audit_entry
from node.actors.idempotency import KeyedInvocation
from node.actors.impact import watch_impact
from node.actors.registry import REGISTRY, Behavior, Call
from node.actors.rules.limits import ConcurrencyLimiter, ConcurrencyLimits
from node.actors.rules.message import Message, OnNode
from node.actors.rules.parsing import parse_request
from node.logger.rules.spans import TRACES
from node.selectors import node_named
from node.status.counters import INVOCATION_SECONDS, INVOCATIONS


def audit_invocation(
    actor: str,
    path: str,
    outcome: str,
    call: Call | None,
    *,
    source: str = "",
    remote_addr: str = "",
    reason: str = "",
    payload: Any = None,
    token_chain: Iterable[str] = (),
    changes: list[dict[str, Any]] | None = None,
) -> None:
    """Write the audit entry of one invocation, without secrets."""
    record_audit_entry(
        actor=actor,
        path=path,
        outcome=outcome,
        reason=reason,
        source=call.source if call else source,
        remote_addr=call.remote_addr if call else remote_addr,
        request=redact_payload(payload),
        token_chain=token_chain,
        changes=changes,
    )


def redact_payload(payload: Any) -> dict[str, Any]:
    """Return what the audit log keeps of a request: no secrets, bounded size."""
    if not isinstance(payload, Mapping):
        return {}
    cleaned = redact_secrets(payload)
    text = json.dumps(cleaned, cls=DjangoJSONEncoder)
    if len(text) > NUMBERS.audit_request_max_bytes:
        return {"left_out": f"{len(text)} bytes", "members": sorted(cleaned)[:50]}
    document: dict[str, Any] = json.loads(text)
    return document


logger = logging.getLogger(__name__)

LIMITER = ConcurrencyLimiter(
    ConcurrencyLimits(
        public_allow=NUMBERS.public_limit_allow,
        public_acquire=NUMBERS.public_limit_acquire,
        broadcast_allow=NUMBERS.broadcast_limit_allow,
        broadcast_acquire=NUMBERS.broadcast_limit_acquire,
        topic_default=NUMBERS.topic_default_limit,
    )
)


def get_behavior(path: str) -> Behavior:
    """Return the behavior of exactly this path; Refusal `unknown_behavior` names the nearest ones."""
    behavior = REGISTRY.get(path)
    if behavior is None:
        raise build_unknown_behavior_refusal(path)
    return behavior


def build_unknown_behavior_refusal(path: str, *, suggest: bool = True) -> Refusal:
    """Return the refusal for an unknown path. With `suggest`, its hint lists similar paths."""
    hint = "GET /api/v1/behaviors/ lists what this node offers"
    if suggest:
        similar_paths = difflib.get_close_matches(path[:255], REGISTRY.entries, n=3, cutoff=0.6)
        if similar_paths:
            hint = f"did you mean {' or '.join(similar_paths)}?"
    return Refusal("unknown_behavior", f"this node has no behavior {path[:255]}", status=404, hint=hint)


def build_unauthorized_refusal(invoker: str, path: str, reason: str) -> Refusal:
    """Return the refusal for a missing capability. It names the capability that is needed."""
    return Refusal(
        "not_authorized",
        f"{invoker} may not invoke {path}: {reason}",
        status=403,
        hint=f"ask an administrator of this site for the capability {path}",
        capability=path,
    )


def dispatch_invocation(
    behavior: Behavior,
    call: Call,
    payload: Any,
    decision: AccessDecision,
    topic: str = "",
    *,
    traceparent: str = "",
) -> Message:
    """Run an authorized invocation within its concurrency limit. `traceparent` is a remote caller's span."""
    # Acquire before `try`: a refused invocation holds no slot and must not release one.
    LIMITER.acquire(behavior.declared_path, topic)
    try:
        with TRACES.span(
            behavior.declared_path,
            start=True,
            within=traceparent,
            kind="SERVER",
            request=call.request_id,
            source=call.source,
            site=call.invoker.did if call.source == "peer" else "",
            deployment=_extract_ensemble_id(behavior, call, payload) if TRACES.is_enabled else "",
        ):
            return run_and_audit_handler(behavior, call, payload, token_chain=decision.token_keys)
    finally:
        LIMITER.release(behavior.declared_path, topic)


def _extract_ensemble_id(behavior: Behavior, call: Call, payload: Any) -> str:
    """Return the id of the ensemble that the path or the request names; empty if there is none."""
    payload_id = payload.get("EnsembleID") if isinstance(payload, Mapping) else None
    ensemble_id = replace(call, path=behavior.path).ensemble_id or payload_id
    return ensemble_id if isinstance(ensemble_id, str) else ""


def _run_handler(behavior: Behavior, call: Call, request: Message) -> Message:
    if isinstance(request, OnNode) and request.node:
        call = replace(call, node=node_named(request.node))
    with watch_impact(behavior.path, call.invoker, call.impact):
        return behavior.handler(replace(call, path=behavior.path), request)


def run_and_audit_handler(
    behavior: Behavior, call: Call, payload: Any, *, token_chain: Iterable[str] = ()
) -> Message:
    """Parse, run and record one allowed invocation. Raise Refusal when the request or the handler fails."""
    outcome = AuditEntry.Outcome.ALLOWED
    reason = ""
    replayed = is_audited_later = False
    changes: list[dict[str, Any]] = []
    started_at = time.perf_counter()
    try:
        with record_changes(behavior.changes) as recorder:
            request = parse_request(behavior.request, payload, behavior.path)
            is_audited_later = bool(behavior.is_audited_later and behavior.is_audited_later(request))
            handle = partial(_run_handler, behavior, call, request)
            if behavior.changes and call.idempotency_key:
                response, replayed = KeyedInvocation(behavior, call, call.idempotency_key).run_once(
                    request, handle
                )
            else:
                response = handle()
        changes = recorder.document()
        return response
    except Refusal as refusal:
        outcome = AuditEntry.Outcome.REFUSED
        reason = f"{refusal.code}: {refusal.detail}"
        raise
    except Exception as error:
        if disk_full := find_disk_full_refusal(error):
            outcome = AuditEntry.Outcome.FAILED
            reason = f"{disk_full.code}: {disk_full.detail}"
            raise disk_full from error
        if unavailable := find_database_refusal(error):
            logger.warning("behavior %s: %s: %s", behavior.path, unavailable.detail, error)
            outcome = AuditEntry.Outcome.FAILED
            reason = f"{unavailable.code}: {unavailable.detail}"
            raise unavailable from error
        logger.exception("behavior %s failed, request %s", behavior.path, call.request_id)
        outcome = AuditEntry.Outcome.FAILED
        reason = f"{type(error).__name__}, request {call.request_id}"
        raise Refusal(
            "internal_error",
            f"{behavior.path} failed unexpectedly",
            status=500,
            hint=f"the log of this site has the cause under request {call.request_id}",
            request_id=call.request_id,
        ) from error
    finally:
        INVOCATIONS.labels(behavior.declared_path, outcome).inc()
        INVOCATION_SECONDS.labels(behavior.declared_path).observe(time.perf_counter() - started_at)
        if behavior.changes:
            logger.info(
                "%s %s", behavior.path, outcome, extra={"behavior": behavior.path, "source": call.source}
            )
        # Audit after `watch_impact` has exited, so that its rollback cannot discard the entry.
        if (behavior.changes and not (replayed or is_audited_later)) or outcome != AuditEntry.Outcome.ALLOWED:
            audit_invocation(
                call.invoker.did,
                behavior.path,
                outcome,
                call,
                reason=reason,
                payload=payload,
                token_chain=token_chain,
                changes=changes,
            )
