"""Runs a request with an Idempotency-Key at most once, and gives its repeats the same response.

1. The first request inserts a row with a lease. The unique index decides between parallel ones, and the others wait.
2. The handler runs, in no transaction of ours: it may ask other machines, and SQLite has a single writer.
3. Code that creates, stops or deletes work calls `record_affected_work` in its transaction, so both commit or neither.
4. The response is stored. A refusal deletes the row instead, so the caller may use the key again.

If the lease ends without a response, the attempt has probably crashed. For a behavior in RECOVERIES, a repeat then
answers with the recorded work, or runs the handler if there is none. Should the first attempt only be slow, step 3
lets just one of them commit. A `repeatable` behavior simply runs again. Any other is never run again.
"""

import json
import os
import time
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime, timedelta
from http import HTTPStatus
from typing import Any, Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone
from django.utils.crypto import salted_hmac

from capabilities.config.numbers import NUMBERS
from capabilities.key.custody import NONCE_BYTES
from capabilities.rules.refusal import Refusal
from capabilities.services import get_api_scope
from node.actors.models import IdempotentRequest
from node.actors.registry import Behavior, Call
from node.actors.rules.headers import IN_PROGRESS, KEY_HEADER, IdempotencyKey
from node.actors.rules.message import Message

POLL_S: Final = 0.1
# Builds a behavior's response from its request and the id of the work that it has affected.
Recovery = Callable[[Any, str], Message]
RECOVERIES: Final[dict[str, Recovery]] = {}
# The row of the running request, until its work is recorded.
_pending_row: ContextVar[IdempotentRequest | None] = ContextVar("idempotent_request", default=None)


def recovers[AnyRecovery: Recovery](path: str) -> Callable[[AnyRecovery], AnyRecovery]:
    """Declare how the behavior `path` answers a repeat after a crash. Its handler must reach `record_affected_work`."""

    def declare(recovery: AnyRecovery) -> AnyRecovery:
        RECOVERIES[path] = recovery
        return recovery

    return declare


def record_affected_work(work_id: str) -> None:
    """Tie work to the key of the running request, if it has one. Call this in the transaction that changes the work.

    Raises Refusal, which rolls that back, if another attempt was faster. Only the first work of a request counts.
    """
    if (row := _pending_row.get()) is None:
        return
    if not IdempotentRequest.objects.filter(pk=row.pk, work_id="").update(work_id=work_id):
        raise _build_in_progress_refusal()
    _pending_row.set(None)


@dataclass(frozen=True, slots=True)
class KeyedInvocation:
    """An authorized invocation with an Idempotency-Key."""

    behavior: Behavior
    call: Call
    key: IdempotencyKey

    def run_once(self, request: Message, handle: Callable[[], Message]) -> tuple[Message, bool]:
        """Return the response, and whether it is a stored one. Raises Refusal."""
        row = self._claim_row()
        if row.sealed_response is not None:
            return self._unseal_response(bytes(row.sealed_response)), True
        reset_token = _pending_row.set(row if self._has_recovery and not row.work_id else None)
        try:
            response = RECOVERIES[self.behavior.path](request, row.work_id) if row.work_id else handle()
        except Exception as error:
            self._release_row(row, error)
            if (
                _pending_row.get()
                and IdempotentRequest.objects.filter(pk=row.pk).exclude(work_id="").exists()
            ):
                # Another attempt has succeeded, and its work may be what has used up the quota.
                raise _build_in_progress_refusal() from error
            raise
        finally:
            _pending_row.reset(reset_token)
        IdempotentRequest.objects.filter(pk=row.pk).update(sealed_response=self._seal_response(response))
        return response, False

    @property
    def _has_recovery(self) -> bool:
        return self.behavior.path in RECOVERIES

    @property
    def _may_run_again(self) -> bool:
        return self._has_recovery or self.behavior.repeatable

    def _claim_row(self) -> IdempotentRequest:
        """Return the key's row once it has a response, or this attempt has its lease."""
        key_hash, request_hash = self._derive_digest("key").hex(), self._hash_request()
        fields = {"caller": self.call.invoker, "path": self.behavior.path, "request_hash": request_hash}
        deadline = time.monotonic() + NUMBERS.idempotency_wait_s
        while True:
            row, created = IdempotentRequest.objects.get_or_create(
                key_hash=key_hash, defaults={**fields, "leased_until": self._compute_lease_end()}
            )
            if row.request_hash != request_hash:
                detail = f"this {KEY_HEADER} was used for another request, or by a token with other limits"
                raise Refusal(
                    "idempotency_key_reused", detail, status=422, hint="give each request a new key"
                )
            if created or row.sealed_response is not None or self._take_over_lease(row):
                return row
            if time.monotonic() >= deadline:
                raise _build_in_progress_refusal()
            time.sleep(POLL_S)

    def _compute_lease_end(self) -> datetime:
        lease_s = NUMBERS.idempotency_takeover_s if self._may_run_again else NUMBERS.idempotency_abandoned_s
        return timezone.now() + timedelta(seconds=lease_s)

    def _take_over_lease(self, row: IdempotentRequest) -> bool:
        if row.leased_until > timezone.now():
            return False
        if not self._may_run_again:
            detail = f"the first request with this {KEY_HEADER} has no response, and may have taken effect"
            hint = "check whether it has; if not, send it with a new key"
            raise Refusal("outcome_unknown", detail, status=409, hint=hint)
        unchanged = _filter_same_lease(row)
        row.leased_until = self._compute_lease_end()
        return bool(unchanged.update(leased_until=row.leased_until))

    def _release_row(self, row: IdempotentRequest, error: Exception) -> None:
        """Free the key if the failed attempt had no effect. Otherwise only end its lease."""
        # A machine that did not answer in time may still have acted.
        refused = isinstance(error, Refusal) and error.status != HTTPStatus.GATEWAY_TIMEOUT
        if refused or self._may_run_again:
            with transaction.atomic():
                # `delete` may read first, so the lock keeps a slow attempt from recording its work in between.
                if unused := _filter_same_lease(row).filter(work_id="").select_for_update().first():
                    unused.delete()
        _filter_same_lease(row).update(leased_until=timezone.now())

    def _hash_request(self) -> str:
        """Hash the request with the limits of the API token, so that no token reads what a stronger one was told."""
        scope = get_api_scope(self.call.invoker)
        limits = None if scope is None or scope.is_unrestricted else (scope.capabilities, scope.deployment)
        # Other responses may hold a credential that outlives the token.
        expiry = None if scope is None or self._has_recovery else scope.until
        return self._derive_digest("request", self.behavior.path, self.key.request, limits, expiry).hex()

    def _derive_digest(self, purpose: str, *parts: object) -> bytes:
        """Return a digest that takes both the site's secret and the caller's key, which is not stored."""
        text = json.dumps(
            [self.call.invoker.did, self.key.value, self.key.step, *parts], sort_keys=True, default=str
        )
        return salted_hmac(f"dms idempotency {purpose}", text, algorithm="sha256").digest()

    def _seal_response(self, response: Message) -> bytes:
        """Encrypt a response and its warnings: it may hold a token, of which the site keeps only the hash."""
        warnings = self.call.impact.warnings if self.call.impact else []
        plain = json.dumps([response.model_dump(mode="json", by_alias=True), warnings]).encode()
        nonce = os.urandom(NONCE_BYTES)
        return nonce + AESGCM(self._derive_digest("response")).encrypt(nonce, plain, None)

    def _unseal_response(self, sealed: bytes) -> Message:
        plain = AESGCM(self._derive_digest("response")).decrypt(
            sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None
        )
        fields, warnings = json.loads(plain)
        if self.call.impact:
            self.call.impact.warnings = warnings
        return self.behavior.response.model_validate(fields)


def _filter_same_lease(row: IdempotentRequest) -> QuerySet[IdempotentRequest]:
    return IdempotentRequest.objects.filter(pk=row.pk, leased_until=row.leased_until, sealed_response=None)


def _build_in_progress_refusal() -> Refusal:
    detail = f"another request with this {KEY_HEADER} has not finished"
    return Refusal(IN_PROGRESS, detail, status=409, hint="repeat it with the same key", retry_after_s=1)
