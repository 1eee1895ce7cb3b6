"""Periodic tasks of accounts."""

from __future__ import annotations

from celery import shared_task

from dmsweb.accounts.roles import roles_ensure
from workers.runtime.alone import alone


@shared_task
@alone
def keep_roles() -> None:
    """Renew the tokens of roles whose lifetime is more than half over."""
    roles_ensure()
