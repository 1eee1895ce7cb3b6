"""Periodic tasks of accounts."""

from celery import shared_task

from dmsweb.accounts.roles import reconcile_roles
from workers.runtime.task_locks import run_exclusively


@shared_task
@run_exclusively
def keep_roles() -> None:
    """Renew the tokens of roles whose lifetime is more than half over."""
    reconcile_roles()
