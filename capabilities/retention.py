"""Retention: how long the rows of each table are kept. Every table has at least one rule, in its app's `retention`.

An hourly sweep deletes in short transactions, oldest rows first, so that other writers wait only briefly. If it is
killed, the next sweep continues. SQLite reuses the freed space: the file keeps the size of its busiest time and does
not grow with age. To shrink it, stop the site and run SQLite's `VACUUM`.
"""

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.apps import apps
from django.db.models import Count, Model, Q, QuerySet

from capabilities.anchor.cleanup import prune_anchors
from capabilities.config.numbers import NUMBERS

logger = logging.getLogger(__name__)
DELETE_AT_ONCE = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionRule:
    """A limit on the rows of a table. `model` is app_label.Model; `why` explains the limit to people."""

    model: str
    why: str

    def rows(self) -> QuerySet[Any]:
        """Return all rows of the table."""
        model: type[Model] = apps.get_model(self.model)
        return model._default_manager.all()

    def sweep(self, now: datetime) -> int:
        """Delete the rows that the rule no longer keeps at `now`; return their number."""
        return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepForeverRule(RetentionRule):
    """Keeps all rows: the table does not grow with time, or its rows are meant to stay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CascadeRule(RetentionRule):
    """Keeps a row as long as its parent, whose deletion cascades. The model `parent` has rules of its own."""

    parent: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MaxAgeRule(RetentionRule):
    """Keeps a row for `kept_s` seconds after the time in its field `moment`. Applies only to the rows in `only`."""

    moment: str
    kept_s: float
    only: Q = field(default_factory=Q)

    def sweep(self, now: datetime) -> int:
        before = {f"{self.moment}__lt": now - timedelta(seconds=self.kept_s)}
        return delete_in_batches(self.rows().filter(self.only, **before).order_by(self.moment))


@dataclass(frozen=True, slots=True, kw_only=True)
class MaxCountRule(RetentionRule):
    """Keeps the newest `most` rows of each parent (`per`), or of the whole table if `per` is empty.

    Newer rows have greater keys.
    """

    per: str = ""
    most: int
    only: Q = field(default_factory=Q)

    def sweep(self, now: datetime) -> int:
        rows = self.rows().filter(self.only)
        if not self.per:
            return self._delete_excess(rows)
        counted = rows.order_by().values(self.per).annotate(rows_of_it=Count("pk"))
        parents_over_limit = counted.filter(rows_of_it__gt=self.most).values_list(self.per, flat=True)
        return sum(
            self._delete_excess(rows.filter(**{self.per: parent})) for parent in list(parents_over_limit)
        )

    def _delete_excess(self, rows: QuerySet[Any]) -> int:
        first_gone = rows.order_by("-pk").values_list("pk", flat=True)[self.most : self.most + 1]
        return sum(delete_in_batches(rows.filter(pk__lte=key).order_by("pk")) for key in list(first_gone))


@dataclass(frozen=True, slots=True, kw_only=True)
class CustomSweepRule(RetentionRule):
    """Deletes rows with the function `by`, which takes the time and returns the number of deleted rows."""

    by: Callable[[datetime], int]

    def sweep(self, now: datetime) -> int:
        return self.by(now)


def delete_in_batches(rows: QuerySet[Any]) -> int:
    """Delete the ordered rows in batches; return their number, without rows that were deleted by cascade."""
    deleted = 0
    while keys := list(rows.values_list("pk", flat=True)[:DELETE_AT_ONCE]):
        rows.model._default_manager.filter(pk__in=keys).delete()
        deleted += len(keys)
    return deleted


def iter_retention_rules() -> Iterator[RetentionRule]:
    """Yield the rules of every installed app from `RULES` in its module `retention`."""
    for config in apps.get_app_configs():
        name = f"{config.name}.retention"
        if find_spec(name):
            yield from import_module(name).RULES


def apply_retention_rules(now: datetime) -> dict[str, int]:
    """Apply every rule at `now`; return the number of deleted rows by model. If a rule fails, the others still run."""
    deleted: dict[str, int] = {}
    for rule in iter_retention_rules():
        try:
            count = rule.sweep(now)
        except Exception:
            logger.exception("the retention of %s failed; the next sweep tries again", rule.model)
            continue
        if count:
            deleted[rule.model] = deleted.get(rule.model, 0) + count
    if deleted:
        logger.info(
            "retention: %s", ", ".join(f"{count} x {model}" for model, count in sorted(deleted.items()))
        )
    return deleted


def _prune_anchors(now: datetime) -> int:
    return prune_anchors()


RULES: list[RetentionRule] = [
    KeepForeverRule(
        model="capabilities.Identity",
        why="there is one for each person, node and peer that got rights here, and other rows belong to it",
    ),
    KeepForeverRule(
        model="capabilities.Context", why="people create them manually, one for each key that they use"
    ),
    MaxAgeRule(
        model="capabilities.Anchor",
        why="kept until somebody removes it, or for this long after it expires",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    CustomSweepRule(
        model="capabilities.Anchor",
        why="an anchor is deleted when the person who added it has lost the rights that it gives",
        by=_prune_anchors,
    ),
    MaxAgeRule(
        model="capabilities.Token",
        why="kept for this long after it expires",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    MaxAgeRule(
        model="capabilities.AuditEntry",
        why="there is one for each invocation that changed something or was refused",
        moment="at",
        kept_s=NUMBERS.audit_kept_s,
    ),
    MaxAgeRule(
        model="capabilities.AuditSeal",
        why="a seal (24 bytes per entry) is kept longer than its entries, to distinguish expiry from tampering",
        moment="last_at",
        kept_s=NUMBERS.audit_kept_s + NUMBERS.audit_seals_longer_s,
    ),
    MaxCountRule(
        model="capabilities.AuditSeal",
        why="at most one seal per second, and never more seals than entries",
        most=NUMBERS.audit_entries_max,
    ),
    MaxCountRule(
        model="capabilities.AuditEntry",
        why="unknown sites can cause any number of refusals, so the number of entries is limited too",
        most=NUMBERS.audit_entries_max,
    ),
]
