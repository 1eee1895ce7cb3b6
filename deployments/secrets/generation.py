"""Makes the generated secrets that a deployment names and its owner does not have yet."""

from datetime import datetime
from secrets import SystemRandom

from deployments.ensemble.model import Ensemble
from deployments.ensemble.secrets import list_ensemble_secrets
from deployments.models import Deployment, Secret
from deployments.rules.events import EventKind
from deployments.secrets.rules.generated import (
    find_signing_secret_name,
    generate_secret_value,
    generate_signed_token,
    is_generated_secret,
)
from deployments.secrets.services import load_secret_values, store_secret
from deployments.services.timeline import record_timeline_event
from deployments.statements.submission import SecretsGenerated


def generate_missing_secrets(deployment: Deployment, ensemble: Ensemble, now: datetime) -> None:
    """Store the missing ones. Call this in the transaction that stores the version. Raises Refusal."""
    owner, names = deployment.owner, set(filter(is_generated_secret, list_ensemble_secrets(ensemble)))
    if not names:
        return
    names |= set(map(find_signing_secret_name, names)) - {""}
    # A team's secret of the same name does not count: a colleague may have chosen its value.
    missing = names - set(Secret.objects.filter(owner=owner, name__in=names).values_list("name", flat=True))
    for name in sorted(missing, key=find_signing_secret_name):
        if signer := find_signing_secret_name(name):
            value = generate_signed_token(name, load_secret_values(owner, [signer])[signer].data, now)
        else:
            value = generate_secret_value(name, SystemRandom())
        store_secret(name, value.encode(), owner=owner, team=None, by=owner, generated=True)
    if missing:
        record_timeline_event(deployment, EventKind.NOTICE, SecretsGenerated(tuple(sorted(missing))))
