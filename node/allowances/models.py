"""The table of allowances."""

from django.db import models
from django.db.models import Q
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity, Team
from node.allowances.rules import EVERYBODY, describe_allowance, parse_allowance_name


class Allowance(Recorded):
    """A permission to use a risky container option on a node: for a person, a team, or everybody.

    A row without a person and a team is for everybody who may deploy, including other sites.
    """

    node = models.ForeignKey(
        "node.Node",
        on_delete=models.CASCADE,
        related_name="allowed",
        help_text="The node on which the option is allowed.",
    )
    allowance = models.CharField(
        max_length=600,
        help_text="The container option that is allowed, such as privileged, or host_paths /srv/media:ro.",
    )
    person = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="allowances",
        help_text="The person who may use the option. Without a person and a team, everybody may.",
    )
    team = models.ForeignKey(
        Team,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="allowances",
        help_text="The team whose members may use the option. Without a person and a team, everybody may.",
    )
    given_by = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The person who gave the allowance. Empty for allowances of releases that did not record this.",
    )
    given_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the allowance was given."
    )

    class Meta:
        ordering = ["allowance", "pk"]
        constraints = [
            models.CheckConstraint(condition=Q(person=None) | Q(team=None), name="allowance_for_one"),
            models.UniqueConstraint(fields=["node", "allowance", "person"], name="allowance_once_a_person"),
            models.UniqueConstraint(fields=["node", "allowance", "team"], name="allowance_once_a_team"),
            models.UniqueConstraint(
                fields=["node", "allowance"],
                condition=Q(person=None, team=None),
                name="allowance_once_for_everybody",
            ),
        ]

    def __str__(self) -> str:
        return f"{self.allowance} for {self.whom}"

    @property
    def name(self) -> str:
        """The name of the allowance in `node.allowances.rules.ALLOWANCES`."""
        return parse_allowance_name(self.allowance)

    @property
    def path(self) -> str:
        """The path that may be mounted, with `:ro` if only for reading. Empty: no single path is named."""
        return self.allowance.partition(" ")[2]

    @property
    def meaning(self) -> str:
        """The option that the allowance permits."""
        return describe_allowance(self.allowance)

    @property
    def for_everybody(self) -> bool:
        """Whether the allowance is for everybody who may deploy here, including other sites."""
        return self.person_id is None and self.team_id is None

    @property
    def whom(self) -> str:
        """The holder of the allowance: the name of a person, ORGANISATION/TEAM, or everybody."""
        return str(self.person or self.team or EVERYBODY)
