"""The tables of roles, organisations and teams, and of the people who have or belong to them."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.people.rules import ADMIN, RoleLapse


class Role(Recorded):
    """A named set of capabilities. The code defines the built-in roles; people define the others."""

    name = models.CharField(
        max_length=32, unique=True, help_text="The name by which people and commands refer to the role."
    )
    title = models.CharField(
        "description", max_length=200, blank=True, help_text="The purpose of the role, in one sentence."
    )
    capabilities = models.JSONField(
        default=list, help_text="The capability paths that the role grants, such as /dms/node/deployment."
    )
    built_in = models.BooleanField(
        default=False,
        help_text="Whether the role ships with dmsweb. Each release keeps such roles up to date.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the role was created."
    )

    class Meta:
        ordering = ["name"]

    def __str__(self) -> str:
        return self.name


class RoleHolding(Recorded):
    """The role that a person has on this site, and the token that grants the role. An admin needs no token."""

    identity = models.OneToOneField(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="holding",
        verbose_name="person",
        help_text="The person who has the role.",
    )
    role = models.ForeignKey(
        Role,
        on_delete=models.PROTECT,
        related_name="holdings",
        help_text="The role that the person has on this site.",
    )
    token = models.OneToOneField(
        "capabilities.Token",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="holding",
        help_text=(
            "The UCAN token that grants the role's capabilities. Empty for admins, or once the token is "
            "deleted."
        ),
    )
    since = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the person got the role."
    )

    def __str__(self) -> str:
        return f"{self.identity} is {self.role}"

    def detect_lapse(self, *, is_account_active: bool) -> RoleLapse:
        """Return why the role's token gives no rights; empty if it does."""
        if self.token is None:
            # A disabled account gets its token later. An active one has none once the expired row is deleted.
            return "expired" if is_account_active and self.role.name != ADMIN else ""
        if self.token.revoked_at is not None:
            return "revoked"
        return "expired" if self.token.expires_at <= timezone.now() else ""


class Organisation(Recorded):
    """People who work together. The organisation's owners and admins manage its members and teams."""

    name = models.CharField(
        max_length=64, unique=True, help_text="The name of the organisation, unique on this site."
    )
    open = models.BooleanField(
        "open to requests",
        default=False,
        help_text="Whether everybody on this site may ask to join the organisation.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the organisation was created."
    )

    class Meta:
        ordering = ["name"]

    def __str__(self) -> str:
        return self.name


class JoinRequest(Recorded):
    """A person's pending request to join an organisation."""

    organisation = models.ForeignKey(
        Organisation,
        on_delete=models.CASCADE,
        related_name="join_requests",
        help_text="The organisation that the person wants to join.",
    )
    identity = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="join_requests",
        verbose_name="person",
        help_text="The person who asks to join.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the person asked to join."
    )

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["organisation", "identity"], name="asked_once_per_organisation")
        ]

    def __str__(self) -> str:
        return f"{self.identity} asks to join {self.organisation}"


class Membership(Recorded):
    """A person's membership of an organisation."""

    class Level(models.TextChoices):
        """The level of a member: an owner may change everything, an admin the members and teams."""

        OWNER = "owner"
        ADMIN = "admin"
        MEMBER = "member"

    organisation = models.ForeignKey(
        Organisation,
        on_delete=models.CASCADE,
        related_name="memberships",
        help_text="The organisation to which the person belongs.",
    )
    identity = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="memberships",
        verbose_name="person",
        help_text="The person who is a member.",
    )
    level = models.CharField(
        max_length=8,
        choices=Level.choices,
        default=Level.MEMBER,
        help_text="The member's rank: an owner may change everything, and an admin the members and teams.",
    )
    since = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the person joined the organisation."
    )

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["organisation", "identity"], name="member_once_per_organisation")
        ]

    def __str__(self) -> str:
        return f"{self.identity} is {self.level} of {self.organisation}"


class Team(Recorded):
    """Some members of an organisation who share deployments."""

    organisation = models.ForeignKey(
        Organisation,
        on_delete=models.CASCADE,
        related_name="teams",
        help_text="The organisation to which the team belongs.",
    )
    name = models.CharField(max_length=64, help_text="The name of the team, unique within the organisation.")
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the team was created."
    )

    class Meta:
        ordering = ["organisation__name", "name"]
        constraints = [models.UniqueConstraint(fields=["organisation", "name"], name="team_once_per_name")]

    def __str__(self) -> str:
        return f"{self.organisation}/{self.name}"


class TeamMembership(Recorded):
    """A member of a team. The role in the team says what this person may do with the team's deployments."""

    team = models.ForeignKey(
        Team,
        on_delete=models.CASCADE,
        related_name="memberships",
        help_text="The team to which the person belongs.",
    )
    identity = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="team_memberships",
        verbose_name="person",
        help_text="The person who is a member of the team.",
    )
    role = models.ForeignKey(
        Role,
        on_delete=models.PROTECT,
        related_name="team_memberships",
        help_text="The role that limits what the member may do with the team's deployments.",
    )
    since = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the person joined the team."
    )

    class Meta:
        constraints = [models.UniqueConstraint(fields=["team", "identity"], name="member_once_per_team")]

    def __str__(self) -> str:
        return f"{self.identity} is {self.role} in {self.team}"
