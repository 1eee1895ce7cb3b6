"""Makes the generated secrets that a deployment names and its owner does not have yet."""

from __future__ import annotations

from datetime import datetime
from secrets import SystemRandom

from deployments.models import Deployment, Secret
from deployments.rules.events import EventKind
from deployments.services.timeline import record
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.secrets import names_in
from deployments.storage.secret.rules.generated import is_generated, signer_of, token_for, value_for
from deployments.storage.secret.services import secret_set, values_of


def secrets_generate(deployment: Deployment, ensemble: Ensemble, now: datetime) -> None:
    """Store the missing ones. Call this in the transaction that stores the version. Raises Refusal."""
    owner, names = deployment.owner, set(filter(is_generated, names_in(ensemble)))
    if not names:
        return
    names |= set(map(signer_of, names)) - {""}
    # A team's secret of the same name does not count: a colleague may have chosen its value.
    missing = names - set(Secret.objects.filter(owner=owner, name__in=names).values_list("name", flat=True))
    for name in sorted(missing, key=signer_of):
        if signer := signer_of(name):
            value = token_for(name, values_of(owner, [signer])[signer].data, now)
        else:
            value = value_for(name, SystemRandom())
        secret_set(name, value.encode(), owner=owner, team=None, by=owner, replaces=False)
    if missing:
        record(deployment, EventKind.NOTICE, f"new secrets: {', '.join(sorted(missing))}")
