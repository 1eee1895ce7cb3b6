"""The right of another site to one ensemble on this site: `/dms/ensemble/<id>` and everything below it.

The token is never sent: this site recognises the other one by its key. So deleting the token's row ends the right at
once.
"""

from datetime import timedelta

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Token
from capabilities.selectors import get_site_identity
from capabilities.services import grant_capabilities
from deployments.rules.paths import build_ensemble_path


def grant_ensemble_access(did: str, ensemble_id: str) -> None:
    """Allow a site to call the behaviors of an ensemble; renew the right if less than half of its time is left."""
    now, path = timezone.now(), build_ensemble_path(ensemble_id)
    half = now + timedelta(seconds=NUMBERS.ensemble_grant_s / 2)
    tokens = Token.objects.filter(subject=did, capabilities=[path], revoked_at=None)
    if tokens.filter(expires_at__gt=half).exists():
        return
    grant_capabilities(
        get_site_identity(), did, [path], timedelta(seconds=NUMBERS.ensemble_grant_s), action="invoke"
    )
    # The token is renewed automatically: no warning about its end is needed.
    Token.objects.filter(subject=did, capabilities=[path], warned_at=None).update(warned_at=now)


def revoke_ensemble_access(did: str, ensemble_id: str) -> None:
    """Delete a site's right to an ensemble."""
    Token.objects.filter(subject=did, capabilities=[build_ensemble_path(ensemble_id)]).delete()
