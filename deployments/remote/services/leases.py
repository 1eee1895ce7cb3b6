"""The lease that the orchestrator's messages give to a part; `deployments.remote.rules.leases` says why."""

import time

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from deployments.models import Part
from deployments.remote.rules.leases import LeasedInstance, PartLease
from deployments.remote.services.parts import list_part_instances
from deployments.rules import states
from deployments.rules.states import Desired
from deployments.versions.selectors import load_version_allocations


def load_part_lease(part: Part) -> PartLease:
    """Read the lease of a part."""
    live = list_part_instances(part).filter(leased=True).exclude(status__in=states.ALLOCATION_TERMINAL)
    rows = live.values_list("name", "version_id", "desired")
    leased = [
        LeasedInstance(
            load_version_allocations(version)[name].redeploy, desired in (Desired.STANDBY, Desired.RUN)
        )
        for name, version, desired in rows
    ]
    return PartLease(leased, part.heard_at, _compute_lease_length_s(), part.slack)


def _compute_lease_length_s() -> float:
    """Return the length of a lease: longer than usual before a planned absence of this site."""
    try:
        left = float(settings.DMS_HOME.absent_until_file.read_text()) - time.time()
    except OSError, ValueError:
        left = 0.0
    return max(NUMBERS.job_lease_s, left)
