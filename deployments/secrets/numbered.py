"""Numbered secrets, such as `run.HF_TOKEN.2`. Each keeps its value, so a new value changes no earlier work."""

import hmac
import re
from typing import Final

from django.db import transaction

from capabilities.models import Identity, Team
from deployments.models import Secret
from deployments.secrets.services import store_secret, unseal_stored_secret

# So many values of one name stay even if nothing uses them, because an ended job may be started again.
KEPT_COUNT: Final = 20


@transaction.atomic
def store_numbered_secret(
    name: str, data: bytes, *, owner: Identity | None, team: Team | None, by: Identity
) -> tuple[Secret, bool]:
    """Return the secret `name.N` that has this value, and whether it is new. Raises Refusal."""
    # Two requests with different values must not take the same number.
    holders = Team.objects.filter(pk=team.pk) if team else Identity.objects.filter(pk=by.pk)
    holders.select_for_update(no_key=True).get()
    secrets = list_numbered_secrets(name, owner=owner, team=team)
    for secret in secrets:
        if hmac.compare_digest(unseal_stored_secret(secret.sealed).data, data):
            return secret, False
    number = _parse_number(secrets[0]) + 1 if secrets else 1
    return store_secret(f"{name}.{number}", data, owner=owner, team=team, by=by)


def list_numbered_secrets(name: str, *, owner: Identity | None, team: Team | None) -> list[Secret]:
    """Return the secrets `name.N`, the newest first."""
    rows = Secret.objects.filter(owner=owner, team=team, name__regex=rf"^{re.escape(name)}\.[0-9]+$")
    return sorted(rows, key=_parse_number, reverse=True)


def _parse_number(secret: Secret) -> int:
    return int(secret.name.rpartition(".")[2])
