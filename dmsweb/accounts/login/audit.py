"""Audit log entries for changes of passwords, second factors, e-mail addresses and providers.

The signals of django-allauth cause them. An entry names what changed, but contains no secret.
"""

from typing import Any

from allauth.account import signals as account
from allauth.mfa import signals as mfa
from allauth.socialaccount import signals as social
from django.dispatch import receiver
from django.http import HttpRequest

from capabilities.caller import get_caller_address
from capabilities.models import AuditEntry
from capabilities.services import ensure_user_identity, record_audit_entry
from dmsweb.accounts.models import User

PASSWORD, FACTOR, EMAIL, PROVIDER = (
    f"/dms/me/{name}" for name in ("password", "second-factor", "email", "provider")
)
PASSWORD_DONE = {
    account.password_set: "set",
    account.password_changed: "changed",
    account.password_reset: "reset",
}
FACTOR_DONE = {
    mfa.authenticator_added: "added",
    mfa.authenticator_removed: "removed",
    mfa.authenticator_reset: "made anew",
}
EMAIL_DONE = {account.email_added: "added", account.email_removed: "removed"}


def _audit_account_change(request: HttpRequest | None, user: User, path: str, **details: str) -> None:
    record_audit_entry(
        actor=ensure_user_identity(user).did,
        path=path,
        outcome=AuditEntry.Outcome.ALLOWED,
        source="web",
        remote_addr=get_caller_address(request) if request is not None else "",
        request=details,
    )


@receiver(list(PASSWORD_DONE))
def _audit_password_change(signal: Any, request: HttpRequest, user: User, **_: Any) -> None:
    _audit_account_change(request, user, PASSWORD, Done=PASSWORD_DONE[signal])


@receiver(list(FACTOR_DONE))
def _audit_factor_change(signal: Any, request: HttpRequest, user: User, authenticator: Any, **_: Any) -> None:
    _audit_account_change(request, user, FACTOR, Done=FACTOR_DONE[signal], Kind=str(authenticator.type))


@receiver(list(EMAIL_DONE))
def _audit_email_added_or_removed(
    signal: Any, request: HttpRequest, user: User, email_address: Any, **_: Any
) -> None:
    # Some senders of the signal pass the address, others its row.
    _audit_account_change(
        request, user, EMAIL, Done=EMAIL_DONE[signal], Address=getattr(email_address, "email", email_address)
    )


@receiver(account.email_changed)
def _audit_email_change(
    request: HttpRequest, user: User, from_email_address: Any, to_email_address: Any, **_: Any
) -> None:
    before = from_email_address.email if from_email_address else ""
    _audit_account_change(request, user, EMAIL, Done="changed", Before=before, Address=to_email_address.email)


@receiver(social.social_account_added)
def _audit_provider_added(request: HttpRequest, sociallogin: Any, **_: Any) -> None:
    _audit_account_change(
        request, sociallogin.user, PROVIDER, Done="added", Provider=sociallogin.account.provider
    )


@receiver(social.social_account_removed)
def _audit_provider_removed(request: HttpRequest, socialaccount: Any, **_: Any) -> None:
    _audit_account_change(
        request, socialaccount.user, PROVIDER, Done="removed", Provider=socialaccount.provider
    )
