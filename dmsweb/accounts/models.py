"""People who log in, their login links, invitations and API tokens.

The capabilities of a person's DID decide what they may do, not the flags of these rows.
"""

from __future__ import annotations

from django.contrib.auth.models import AbstractUser
from django.db import models
from knox.models import AbstractAuthToken, AuthTokenManager

from capabilities.audit.recorder import Recorded, RecordedRows, register_recorded_model
from capabilities.token.rules.api_scope import ApiTokenScope


@register_recorded_model
class User(AbstractUser):  # type: ignore[django-manager-missing]
    """A person who can log in; the row `identity` has their DID and its key."""

    not_recorded = ("last_login",)

    time_zone = models.CharField(
        max_length=64, blank=True, default="", help_text="IANA name; empty means the browser's zone."
    )
    machine_user = models.CharField(
        max_length=32,
        blank=True,
        default="",
        help_text="A user of the machines; containers that mount folders of a machine run as this user.",
    )


class LoginLink(models.Model):
    """A link that logs in once, printed by `./dms people login-link`. The row stores only its SHA-256."""

    user = models.ForeignKey(User, on_delete=models.CASCADE, related_name="login_links")
    digest = models.CharField(max_length=64, unique=True)
    created_at = models.DateTimeField(auto_now_add=True)
    expires_at = models.DateTimeField()
    used_at = models.DateTimeField(null=True, blank=True)

    def __str__(self) -> str:
        return f"login link of {self.user} until {self.expires_at:%Y-%m-%d %H:%M}"


class DeviceLogin(models.Model):
    """The login of a command line: it waits, a person confirms it, and the command line's claim deletes it."""

    code = models.CharField(max_length=9, unique=True)
    challenge = models.CharField(max_length=64, db_index=True)
    name = models.CharField(max_length=60, help_text="The name that the computer gave itself.")
    address = models.CharField(max_length=64)
    expires_at = models.DateTimeField()
    sealed_token = models.BinaryField(null=True)

    def __str__(self) -> str:
        return f"login of {self.name} until {self.expires_at:%Y-%m-%d %H:%M}"


class PersonInvitation(Recorded):
    """A single-use link that creates one account with a role. The row stores only its SHA-256."""

    not_recorded = ("digest",)

    digest = models.CharField(max_length=64, unique=True)
    role = models.ForeignKey("capabilities.Role", on_delete=models.CASCADE, related_name="+")
    team = models.ForeignKey(
        "capabilities.Team", null=True, blank=True, on_delete=models.CASCADE, related_name="+"
    )
    name = models.CharField(max_length=150, blank=True, help_text="A name to begin with.")
    created_by = models.ForeignKey(
        "capabilities.Identity", null=True, on_delete=models.CASCADE, related_name="+"
    )
    created_at = models.DateTimeField(auto_now_add=True)
    expires_at = models.DateTimeField()
    used_at = models.DateTimeField(null=True, blank=True)
    used_by = models.ForeignKey(User, null=True, blank=True, on_delete=models.SET_NULL, related_name="+")

    def __str__(self) -> str:
        return (
            f"invitation of {self.name or 'somebody'} as {self.role} until {self.expires_at:%Y-%m-%d %H:%M}"
        )


@register_recorded_model
class ApiToken(AbstractAuthToken):  # type: ignore[misc]
    """A revocable API token, stored as a hash, with the name that its owner gave it."""

    not_recorded = ("digest",)
    recorded_key = "token_key"  # the primary key is the digest

    user = models.ForeignKey(User, on_delete=models.CASCADE, related_name="auth_token_set")
    name = models.CharField(max_length=64, blank=True, help_text="The purpose of the token.")
    capabilities = models.JSONField(
        default=list, blank=True, help_text="Paths that it is for; none: all that its owner may do."
    )
    deployment = models.CharField(
        max_length=64, blank=True, help_text="Id of the only deployment that it is for."
    )
    made_with = models.CharField(
        max_length=64, blank=True, editable=False, help_text="Key of the API token with which it was created."
    )
    revoked_at = models.DateTimeField(null=True, blank=True)

    objects = AuthTokenManager.from_queryset(RecordedRows)()

    class Meta:
        verbose_name = "API token"
        ordering = ["-created"]

    def __str__(self) -> str:
        return f"{self.name or 'token'} of {self.user}"

    @property
    def scope(self) -> ApiTokenScope:
        """The part of its owner's rights that the token allows."""
        return ApiTokenScope(tuple(self.capabilities), self.deployment, self.expiry, self.token_key)
