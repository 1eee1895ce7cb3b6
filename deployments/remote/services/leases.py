"""The lease that the orchestrator's messages give to a part; `deployments.remote.rules.leases` says why."""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.conf import settings

from capabilities.rules.numbers import NUMBERS
from deployments.models import Part
from deployments.remote.rules.leases import SILENT
from deployments.remote.services.parts import instances_of
from deployments.rules import states
from deployments.version.selectors import wanted_in


@dataclass(frozen=True, slots=True)
class Lease:
    """The lease of a part, and the kinds of leased instances that it has."""

    part: Part
    leased: bool
    wanted: bool  # one of them is to go on
    redeploys: bool  # one keeps its lease for ever
    starts: bool  # one has it only until it has started

    @classmethod
    def of(cls, part: Part) -> Lease:
        """Read the lease of a part."""
        live = instances_of(part).filter(leased=True).exclude(status__in=states.ALLOCATION_TERMINAL)
        rows = list(live.values_list("name", "version_id", "desired"))
        lasting = {wanted_in(version)[name].redeploy for name, version, _ in rows}
        wanted = any(desired in states.WANTED for _, _, desired in rows)
        return cls(part, bool(rows), wanted, redeploys=True in lasting, starts=False in lasting)

    @property
    def seconds(self) -> float:
        """For how long the site may run leased instances without hearing from this one.

        A site that cannot change a part knows no leased instances; 0 tells it that its job has none.
        """
        return _seconds() if self.leased or not self.part.whole else 0.0

    def given_up(self, now: datetime) -> bool:
        """Say whether the site gets no further lease until it is heard of: its instances will move."""
        return self.wanted and self.part.heard_at < now - SILENT

    def asked(self, now: datetime) -> float | None:
        """Return the lease that a request for the job's state gives; None if it gives none.

        What is redeployed counts as lost before such a lease would end, so only answers to reports renew its lease.
        """
        return None if self.redeploys or self.given_up(now) else self.seconds

    def asked_next(self, now: datetime) -> datetime:
        """Return when to ask the site for its job's state if it does not report: often enough to renew the lease."""
        return now + timedelta(seconds=NUMBERS.job_lease_s / 3 if self.starts else NUMBERS.share_poll_s)


def _seconds() -> float:
    """Return the length of a lease: longer than usual before a planned absence of this site."""
    try:
        left = float(settings.DMS_HOME.absent_until.read_text()) - time.time()
    except (OSError, ValueError):
        left = 0.0
    return max(NUMBERS.job_lease_s, left)


def lease_at(did: str, ensemble_id: str, epoch: int) -> float | None:
    """Return the lease of a site's part of an ensemble; None if it has none."""
    part = Part.objects.filter(site=did, deployment=ensemble_id, epoch=epoch).first()
    return None if part is None else Lease.of(part).seconds
