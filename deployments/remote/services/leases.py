"""The lease that the orchestrator's messages give to a part; `deployments.remote.rules.leases` says why."""

from __future__ import annotations

import time

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.version.selectors import wanted_in
from deployments.models import Part
from deployments.remote.rules.leases import Lease, Leased
from deployments.remote.services.parts import instances_of
from deployments.rules import states
from deployments.rules.states import Desired


def lease_of(part: Part) -> Lease:
    """Read the lease of a part."""
    live = instances_of(part).filter(leased=True).exclude(status__in=states.ALLOCATION_TERMINAL)
    rows = live.values_list("name", "version_id", "desired")
    leased = [
        Leased(wanted_in(version)[name].redeploy, desired in (Desired.STANDBY, Desired.RUN))
        for name, version, desired in rows
    ]
    return Lease(leased, part.whole, part.heard_at, _seconds(), part.slack)


def _seconds() -> float:
    """Return the length of a lease: longer than usual before a planned absence of this site."""
    try:
        left = float(settings.DMS_HOME.absent_until.read_text()) - time.time()
    except (OSError, ValueError):
        left = 0.0
    return max(NUMBERS.job_lease_s, left)
