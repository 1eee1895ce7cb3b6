"""People who log in, their login links, invitations and API tokens.

The capabilities of a person's DID decide what they may do, not the flags of these rows.
"""

from django.contrib.auth.models import AbstractUser
from django.db import models
from knox.models import AbstractAuthToken, AuthTokenManager

from capabilities.audit.recorder import Recorded, RecordedRows, register_recorded_model
from capabilities.models import Credential
from capabilities.token.rules.api_scope import ApiTokenScope


@register_recorded_model
class User(AbstractUser):  # type: ignore[django-manager-missing]
    """A person who can log in; the row `identity` has their DID and its key."""

    not_recorded = ("last_login",)

    time_zone = models.CharField(
        max_length=64,
        blank=True,
        default="",
        help_text="The IANA time zone in which pages show times to this person. Empty: the browser's zone.",
    )
    machine_user = models.CharField(
        max_length=32,
        blank=True,
        default="",
        help_text="The Unix user as which this person's containers run when they mount folders of a machine.",
    )


class LoginLink(Credential):
    """A link that logs in once, from `./dms people login-link` or for a computer. The row stores only its SHA-256."""

    user = models.ForeignKey(
        User,
        on_delete=models.CASCADE,
        related_name="login_links",
        help_text="The account that the link logs in to.",
    )
    digest = models.CharField(
        max_length=64, unique=True, help_text="The SHA-256 hash of the secret in the link."
    )
    created_at = models.DateTimeField(auto_now_add=True, help_text="When the link was created.")
    expires_at = models.DateTimeField(help_text="When the link stops working.")
    used_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When somebody logged in with the link. Empty while the link is unused.",
    )

    def __str__(self) -> str:
        return f"login link of {self.user} until {self.expires_at:%Y-%m-%d %H:%M}"


class DeviceLogin(models.Model):
    """A pending login of a command line. A person confirms the code in a browser, and the command collects a token."""

    code = models.CharField(
        max_length=9,
        unique=True,
        help_text="The short code that the command prints and the person confirms in the browser.",
    )
    challenge = models.CharField(
        max_length=64,
        db_index=True,
        help_text="The SHA-256 hash of a secret with which the command line later collects the API token.",
    )
    name = models.CharField(
        "computer name", max_length=60, help_text="The name that the requesting computer has sent."
    )
    address = models.CharField(
        "IP address", max_length=64, help_text="The IP address from which the login was requested."
    )
    expires_at = models.DateTimeField(help_text="When the login request is discarded.")
    sealed_token = models.BinaryField(
        "encrypted token",
        null=True,
        help_text="The new API token, encrypted. Empty until a person has confirmed the code.",
    )

    def __str__(self) -> str:
        return f"login of {self.name} until {self.expires_at:%Y-%m-%d %H:%M}"


class PersonInvitation(Recorded, Credential):
    """A single-use link that creates one account with a role. The row stores only its SHA-256."""

    not_recorded = ("digest",)

    digest = models.CharField(
        max_length=64, unique=True, help_text="The SHA-256 hash of the secret in the invitation link."
    )
    role = models.ForeignKey(
        "capabilities.Role",
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The role that the new account gets.",
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The team that the new account joins, if any.",
    )
    name = models.CharField(
        "suggested name",
        max_length=150,
        blank=True,
        help_text="The user name that the sign-up form suggests.",
    )
    created_by = models.ForeignKey(
        "capabilities.Identity",
        null=True,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The person who created the invitation.",
    )
    created_at = models.DateTimeField(auto_now_add=True, help_text="When the invitation was created.")
    expires_at = models.DateTimeField(help_text="When the invitation link stops working.")
    used_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When an account was created with the invitation. Empty while the invitation is unused.",
    )
    used_by = models.ForeignKey(
        User,
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The account that was created with the invitation.",
    )
    computer_link = models.OneToOneField(
        "node.Invitation",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="+",
        editable=False,
        help_text="The link with which a computer can use the invitation in place of a browser, if any.",
    )

    def __str__(self) -> str:
        return (
            f"invitation of {self.name or 'somebody'} as {self.role} until {self.expires_at:%Y-%m-%d %H:%M}"
        )


@register_recorded_model
class ApiToken(AbstractAuthToken):  # type: ignore[misc]
    """A revocable API token, stored as a hash, with the name that its owner gave it."""

    not_recorded = ("digest",)
    recorded_key = "token_key"  # the primary key is the digest

    user = models.ForeignKey(
        User,
        on_delete=models.CASCADE,
        related_name="auth_token_set",
        help_text="The person on whose behalf the token acts.",
    )
    name = models.CharField(
        max_length=64, blank=True, help_text="A name that reminds the owner what the token is for."
    )
    capabilities = models.JSONField(
        default=list,
        blank=True,
        help_text="The capability paths to which the token is limited. Empty: everything that the owner may do.",
    )
    deployment = models.CharField(
        max_length=64,
        blank=True,
        help_text="The ID of the only deployment on which the token may act. Empty: no such limit.",
    )
    made_with = models.CharField(
        "created with token",
        max_length=64,
        blank=True,
        editable=False,
        help_text="The key of the API token with which this token was created, if any.",
    )
    revoked_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the token was revoked. Empty if the token has not been revoked.",
    )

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
