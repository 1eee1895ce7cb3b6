"""The admin of accounts, their login links and API tokens."""

from typing import Any

from allauth.account.models import EmailAddress
from allauth.mfa.models import Authenticator
from allauth.socialaccount.models import SocialAccount, SocialApp, SocialToken
from allauth.usersessions.models import UserSession
from django.contrib import admin
from django.contrib.auth.models import Group
from django.db.models import QuerySet
from django.http import HttpRequest

from capabilities.admin import ModelAdmin, ReadOnlyAdmin
from capabilities.people.models import (
    JoinRequest,
    Membership,
    Organisation,
    Role,
    RoleHolding,
    Team,
    TeamMembership,
)
from capabilities.people.rules import describe_role
from dmsweb.accounts.models import ApiToken, DeviceLogin, LoginLink, PersonInvitation, User
from node.admin import invoke_and_report

# This site uses capabilities instead of Django's groups and permissions.
admin.site.unregister(Group)
# Write access to these rows would allow logging in as somebody else. They are registered again below, read-only.
admin.site.unregister([EmailAddress, Authenticator, SocialAccount, SocialApp, SocialToken, UserSession])


@admin.register(User)
class AccountAdmin(ModelAdmin):
    """People. `./dms people` and the page People create and disable accounts, and assign roles."""

    fieldsets = (
        (None, {"fields": ("username", "is_active")}),
        ("About", {"fields": ("first_name", "last_name", "email", "time_zone")}),
        ("Admin pages", {"fields": ("is_staff", "is_superuser", "last_login", "date_joined")}),
    )
    # Everybody who receives e-mail at the address can reset the password.
    readonly_fields = (
        "username",
        "is_active",
        "email",
        "is_staff",
        "is_superuser",
        "last_login",
        "date_joined",
    )
    list_display = ("username", "first_name", "last_name", "is_staff", "is_active", "last_login")
    list_filter = ("is_staff", "is_active")
    search_fields = ("username", "first_name", "last_name", "email")
    ordering = ("username",)

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return False: an account needs an identity and a role, which this form cannot create."""
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Return False: rows about a person's actions refer to their account."""
        return False


@admin.register(LoginLink)
class LoginLinkAdmin(ReadOnlyAdmin):
    """One-time login links. Their secret is not stored."""

    list_display = ["user", "created_at", "expires_at", "used_at"]
    list_select_related = ["user"]
    exclude = ["digest"]


@admin.register(DeviceLogin)
class DeviceLoginAdmin(ReadOnlyAdmin):
    """Logins of command lines that wait. Their codes are not shown."""

    list_display = ["name", "address", "expires_at"]
    fields = ["name", "address", "expires_at"]


@admin.register(PersonInvitation)
class PersonInvitationAdmin(ReadOnlyAdmin):
    """Invitations of people. Their secret is not stored."""

    list_display = ["name", "role", "created_by", "created_at", "expires_at", "used_at"]
    list_select_related = ["role", "created_by"]
    exclude = ["digest"]


@admin.register(EmailAddress)
class EmailAddressAdmin(ReadOnlyAdmin):
    """The addresses to which the site sends links that reset a password."""

    list_display = ["email", "user", "verified", "primary"]
    list_select_related = ["user"]
    search_fields = ["email", "user__username"]


@admin.register(Authenticator)
class AuthenticatorAdmin(ReadOnlyAdmin):
    """Second factors and passkeys, without their secrets."""

    list_display = ["user", "type", "created_at", "last_used_at"]
    list_select_related = ["user"]
    search_fields = ["user__username"]
    exclude = ["data"]


@admin.register(SocialAccount)
class SocialAccountAdmin(ReadOnlyAdmin):
    """The accounts of people at identity providers."""

    list_display = ["user", "provider", "uid", "last_login"]
    list_select_related = ["user"]
    search_fields = ["uid", "user__username"]


@admin.register(SocialApp)
class SocialAppAdmin(ReadOnlyAdmin):
    """Identity providers. They come from the settings, so this table is empty."""

    list_display = ["name", "provider"]
    exclude = ["secret", "key", "settings"]


@admin.register(SocialToken)
class SocialTokenAdmin(ReadOnlyAdmin):
    """Tokens of identity providers. This site stores none."""

    list_display = ["account", "app", "expires_at"]
    list_select_related = ["account__user", "app"]
    exclude = ["token", "token_secret"]


@admin.register(UserSession)
class UserSessionAdmin(ReadOnlyAdmin):
    """Open logins without their ids. People end their own on the page Login and security."""

    list_display = ["user", "created_at", "last_seen_at", "ip", "user_agent"]
    list_select_related = ["user"]
    search_fields = ["user__username", "ip"]


@admin.register(ApiToken)
class ApiTokenAdmin(ReadOnlyAdmin):
    """API tokens; `Revoke` ends them at once."""

    list_display = ["name", "user", "token_key", "created", "expiry", "revoked_at"]
    list_select_related = ["user"]
    exclude = ["digest"]
    actions = ["revoke"]
    action_warnings = {
        "revoke": "These tokens end at once, and so do the credentials that they created. This cannot be undone."
    }

    def describe_row(self, row: ApiToken) -> str:
        """Name the token with its owner."""
        return f"{row.name or row.token_key} of {row.user}"

    @admin.action(description="Revoke")
    def revoke(self, request: HttpRequest, rows: QuerySet[Any]) -> None:
        """End the chosen tokens."""
        for token in rows.filter(revoked_at=None).select_related("user"):
            payload = {"Key": token.token_key, "User": token.user.get_username()}
            invoke_and_report(request, "/dms/token/revoke", payload, str(token), "is revoked")


@admin.register(Role)
class RoleAdmin(ReadOnlyAdmin):
    """Roles. `./dms people roles` and the page People change them."""

    list_display = ["name", "description", "built_in", "created_at"]
    search_fields = ["name"]
    fields = ["name", "description", "paths", "built_in"]

    @admin.display
    def description(self, role: Role) -> str:
        """Return the sentence that the page People shows about the role."""
        return describe_role(role.name, role.title)

    @admin.display(description="capabilities")
    def paths(self, role: Role) -> str:
        """Return the paths of the role. The admin shows each on a line of its own."""
        return "\n".join(role.capabilities)


@admin.register(RoleHolding)
class RoleHoldingAdmin(ReadOnlyAdmin):
    """The role of each person."""

    list_display = ["identity", "role", "state", "since"]
    list_select_related = ["identity__user", "role", "token"]
    search_fields = ["identity__name"]

    @admin.display
    def state(self, holding: RoleHolding) -> str:
        """Whether the role gives its rights, or why not."""
        if (user := holding.identity.user) and not user.is_active:
            return "disabled"
        return holding.detect_lapse(is_account_active=True) or "valid"


@admin.register(Organisation)
class OrganisationAdmin(ReadOnlyAdmin):
    """Organisations."""

    list_display = ["name", "open", "created_at"]
    search_fields = ["name"]


@admin.register(JoinRequest)
class JoinRequestAdmin(ReadOnlyAdmin):
    """Requests to join organisations."""

    list_display = ["organisation", "identity", "created_at"]
    list_select_related = ["organisation", "identity"]
    search_fields = ["identity__name"]


@admin.register(Membership)
class MembershipAdmin(ReadOnlyAdmin):
    """The members of organisations."""

    list_display = ["organisation", "identity", "level", "since"]
    list_select_related = ["organisation", "identity"]
    search_fields = ["identity__name"]


@admin.register(Team)
class TeamAdmin(ReadOnlyAdmin):
    """Teams."""

    list_display = ["name", "organisation", "created_at"]
    list_select_related = ["organisation"]
    search_fields = ["name"]


@admin.register(TeamMembership)
class TeamMembershipAdmin(ReadOnlyAdmin):
    """The members of teams, with their role there."""

    list_display = ["team", "identity", "role", "since"]
    list_select_related = ["team__organisation", "identity", "role"]
    search_fields = ["identity__name"]
