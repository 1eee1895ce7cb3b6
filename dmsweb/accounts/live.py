"""Announces account changes, so that open sockets check their access again."""

from typing import Any

from allauth.account.signals import password_changed, password_reset, password_set
from django.contrib.auth import SESSION_KEY
from django.contrib.sessions.models import Session
from django.db.models.signals import post_delete
from django.dispatch import receiver

from capabilities.models import Identity, TeamMembership
from deployments.exec.services import recheck_ssh_logins
from node.pages.live import format_account_group, publish_live_update


def announce_account_change(user_pk: int | None) -> None:
    """Announce after the commit that the logins or rights of an account have changed."""
    if user_pk is not None:
        publish_live_update(format_account_group(user_pk))
        recheck_ssh_logins([user_pk])


def announce_identity_change(identity: Identity) -> None:
    """Announce a change for the account of an identity; the identity of a peer has no account."""
    announce_account_change(identity.user_id)


@receiver([password_changed, password_reset, password_set])
def _on_password_changed(sender: Any, user: Any = None, **kwargs: Any) -> None:
    announce_account_change(getattr(user, "pk", None))


@receiver(post_delete, sender=TeamMembership)
def _on_team_left(sender: Any, instance: TeamMembership, **kwargs: Any) -> None:
    """Announce the end of a place in a team, also when the whole team or its organisation is removed."""
    announce_identity_change(instance.identity)


@receiver(post_delete, sender=Session)
def _on_login_ended(sender: Any, instance: Session, **kwargs: Any) -> None:
    """Announce the end of a login, however it ends.

    Django's signal `user_logged_out` comes before the login is deleted. A check that it causes could still find the
    login, and the socket would stay open until the next regular check.
    """
    user = str(instance.get_decoded().get(SESSION_KEY, ""))
    announce_account_change(int(user) if user.isdecimal() else None)
