"""Seals the audit log every few seconds, and verifies it."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from django.db import IntegrityError, transaction
from django.utils import timezone

from capabilities.audit.rules import (
    AuditViolation,
    Seal,
    build_seal_payload,
    check_seal_chain,
    check_sealed_entries,
    compute_entry_leaf,
    compute_seal_digest,
    pack_leaves,
)
from capabilities.audit.selectors import COLUMNS
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.key.rules.did import decode_did_key
from capabilities.models import AuditEntry, AuditSeal
from capabilities.selectors import get_site_identity

VIOLATIONS_MAX = 100


@dataclass(frozen=True, slots=True)
class AuditVerification:
    """The result of a verification.

    `entries` counts the entries that were read, `unsealed` those without a seal yet, `gone` those that have expired.
    """

    seals: int = 0
    entries: int = 0
    unsealed: int = 0
    gone: int = 0
    head: str = ""
    sealed_until: str = ""
    faults: tuple[AuditViolation, ...] = field(default=())


def seal_pending_entries() -> int:
    """Seal the entries without a seal in batches; return their number. Several processes may do this at once.

    An entry may be committed after one with a greater id. A later seal then holds it, because entries are chosen by
    their missing seal and not by their id.
    """
    sealed = 0
    while count := _seal_batch():
        sealed += count
        if count < NUMBERS.audit_seal_entries:
            break
    return sealed


def _seal_batch() -> int:
    if not AuditEntry.objects.filter(seal=None).exists():
        return 0
    key = custody.load_node_signer()
    try:
        with transaction.atomic():
            rows = AuditEntry.objects.select_for_update().filter(seal=None).order_by("pk")
            entries = list(rows.values(*COLUMNS)[: NUMBERS.audit_seal_entries])
            last = AuditSeal.objects.order_by("-number").first()
            number, previous = (last.number + 1, last.digest) if last else (1, "")
            packed = pack_leaves(
                (entry["id"], compute_entry_leaf(_build_leaf_content(entry))) for entry in entries
            )
            value = compute_seal_digest(number, previous, packed)
            AuditSeal.objects.create(
                number=number,
                previous=previous,
                leaves=packed,
                digest=value,
                signature=key.sign(build_seal_payload(value)).hex(),
                entries=len(entries),
                last_at=max(entry["at"] for entry in entries),
            )
            AuditEntry.objects.filter(pk__in=[entry["id"] for entry in entries]).update(seal=number)
    except IntegrityError:
        return 0  # another process has just created the seal with this number
    return len(entries)


def verify_audit_log(newest: int = 0) -> AuditVerification:
    """Check every seal and entry; return the altered, removed and inserted ones.

    With `newest`, check only so many of the latest seals, and trust the ones before them.
    """
    key = decode_did_key(get_site_identity().did)
    first = AuditEntry.objects.exclude(seal=None).order_by("pk").values_list("pk", flat=True).first() or 0
    violations: list[AuditViolation] = []
    seals = entries = expired = 0
    previous, expected, until = "", 1, ""
    oldest = AuditSeal.objects.order_by("number").first()
    # Retention deletes entries by their age, or because there are too many.
    is_full = AuditEntry.objects.count() >= NUMBERS.audit_entries_max
    if oldest is not None and (_is_old(oldest) or is_full):
        previous, expected = oldest.previous, oldest.number
    rows = AuditSeal.objects.order_by("number")
    if (
        newest
        and (first_seal := AuditSeal.objects.order_by("-number")[newest - 1 : newest].first()) is not None
    ):
        previous, expected = first_seal.previous, first_seal.number
        rows = rows.filter(number__gte=first_seal.number)
    for row in rows.iterator(chunk_size=200):
        try:
            signed = key.verify(build_seal_payload(row.digest), bytes.fromhex(row.signature))
        except ValueError:
            signed = False
        seal = Seal(row.number, row.previous, bytes(row.leaves), row.digest, signed)
        violations += check_seal_chain([seal], previous, expected)
        leaves = {
            entry["id"]: compute_entry_leaf(_build_leaf_content(entry))
            for entry in _iter_sealed_entries(row.number)
        }
        # Retention deletes the oldest entries first. An entry that is missing between others was removed.
        expired_until_id = first - 1 if _is_old(row) or is_full else 0
        violations += check_sealed_entries(seal, leaves, expired_until_id)
        seals, entries, expired = (
            seals + 1,
            entries + len(leaves),
            expired + max(0, row.entries - len(leaves)),
        )
        previous, expected, until = row.digest, row.number + 1, row.last_at.isoformat()
        if len(violations) >= VIOLATIONS_MAX:
            break
    lost = AuditEntry.objects.exclude(seal=None).exclude(
        seal__in=AuditSeal.objects.values_list("number", flat=True)
    )
    violations += [
        AuditViolation("the seal of the entry is missing", seal, pk)
        for pk, seal in lost.values_list("pk", "seal")[:VIOLATIONS_MAX]
        if seal
    ]
    unsealed = AuditEntry.objects.filter(seal=None).count()
    return AuditVerification(
        seals, entries, unsealed, expired, previous, until, tuple(violations[:VIOLATIONS_MAX])
    )


def _is_old(seal: AuditSeal) -> bool:
    return seal.last_at < timezone.now() - timedelta(seconds=NUMBERS.audit_kept_s)


def _iter_sealed_entries(number: int) -> Iterator[dict[str, Any]]:
    yield from AuditEntry.objects.filter(seal=number).order_by("pk").values(*COLUMNS)


def _build_leaf_content(entry: dict[str, Any]) -> dict[str, Any]:
    # Releases that recorded no changes sealed their entries without this column.
    columns = entry if entry["changes"] else {name: entry[name] for name in entry if name != "changes"}
    return columns | {"at": entry["at"].isoformat()}
