"""The models of parts and jobs: the orchestrator's and the provider's record of the same part of a deployment."""

from __future__ import annotations

from datetime import timedelta

from django.db import models
from django.utils import timezone

from deployments.rules.states import PartState
from node.workers.claims import Leased


class Part(Leased):
    """The orchestrator's record of a deployment's instances on one other site.

    Each change of their desired state increments `generation`. A worker resends the full desired state until the
    site has reached that generation.
    """

    State = PartState

    deployment = models.ForeignKey("deployments.Deployment", on_delete=models.CASCADE, related_name="parts")
    site = models.CharField(max_length=160, help_text="DID of the site.")
    epoch = models.PositiveIntegerField(help_text="The bidding round in which the site's job began.")
    whole = models.BooleanField(default=False, help_text="The site runs a release that cannot change a part.")
    state = models.CharField(
        max_length=10,
        choices=[(choice.value, choice.value.title()) for choice in PartState],
        default=PartState.WANTED.value,
    )
    generation = models.BigIntegerField(default=0, help_text="Counts the changes of what is wanted.")
    observed_generation = models.BigIntegerField(
        default=0, help_text="The generation that the site has reached."
    )
    plan_generation = models.BigIntegerField(
        default=0, help_text="While it equals `generation`, the site lacks at most the plan of the network."
    )
    refused_at = models.DateTimeField(null=True, blank=True, help_text="When it last did not keep a bid.")
    problem = models.JSONField(default=dict, blank=True, help_text="Why it refused.")
    trouble = models.CharField(max_length=500, blank=True, help_text="Why it could not be reached last.")
    tries = models.PositiveIntegerField(default=0, help_text="In a row without an answer.")
    sequence = models.BigIntegerField(
        default=0, help_text="The number of the newest report that was accepted."
    )
    next_at = models.DateTimeField(
        default=timezone.now, db_index=True, help_text="When it is spoken with next."
    )
    heard_at = models.DateTimeField(default=timezone.now, help_text="When the site was heard of last.")
    lost_at = models.DateTimeField(
        null=True, blank=True, help_text="It counts as lost since then; empty while it is heard of."
    )
    left_at = models.DateTimeField(null=True, blank=True, help_text="The site said then that it shuts down.")
    offline_limit_s = models.FloatField(
        null=True, blank=True, help_text="The site runs it for so long without this one; empty before 0.5."
    )
    slack = models.DurationField(
        default=timedelta,
        help_text="Its leases are so much longer than usual, and so is the patience with it.",
    )
    stop_asked_at = models.DateTimeField(null=True, blank=True, help_text="Its end is wanted since then.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        constraints = [models.UniqueConstraint(fields=["deployment", "site"], name="one_part_a_site")]
        indexes = [
            # For beat and the sweep, which must not read the history. The condition is the opposite of `SETTLED`.
            models.Index(
                fields=["next_at"],
                condition=~models.Q(state="ended", observed_generation__gte=models.F("generation")),
                name="part_unsettled",
            )
        ]

    def __str__(self) -> str:
        return f"part of {self.site[-12:]} in {self.deployment}"

    @property
    def behind(self) -> bool:
        """Whether the site has not confirmed the last change."""
        return self.observed_generation < self.generation


# The name in releases 0.1 and 0.2.
Share = Part


class Job(models.Model):
    """The provider's record of the part of another site's deployment that runs here.

    The job has its own deployment row, which the engine advances like any other. This row holds the agreement with
    the orchestrator, and what has been reported to it.
    """

    deployment = models.OneToOneField(
        "deployments.Deployment", primary_key=True, on_delete=models.CASCADE, related_name="job"
    )
    site = models.CharField(max_length=160, help_text="DID of the site that orchestrates it.")
    person_name = models.CharField(
        max_length=200,
        blank=True,
        default="",
        help_text="The name of its person, if that site tells names.",
    )
    epoch = models.PositiveIntegerField(help_text="The orchestrator's round; an older one counts no more.")
    generation = models.BigIntegerField(
        default=0, help_text="The wanted part's; 0 if the orchestrator's release sends none."
    )
    committed_until = models.DateTimeField(
        null=True, blank=True, help_text="It is let go of unless allocated."
    )
    lease_s = models.FloatField(
        default=0.0,
        help_text="So long without its orchestrator its leased instances end; 0: never.",
    )
    offline_limit_s = models.FloatField(
        null=True, blank=True, help_text="It is paused after so long without its site; empty before 0.5."
    )
    budget_s = models.FloatField(
        null=True, blank=True, help_text="Its share of its owner's budget lasts so long without its site."
    )
    lapsed = models.BooleanField(default=False, help_text="It has ended by itself: its lease was over.")
    sequence = models.BigIntegerField(default=0, help_text="The number of the newest report.")
    digest = models.CharField(max_length=64, blank=True, help_text="Digest of what the orchestrator knows.")
    over = models.BooleanField(default=False, help_text="The orchestrator knows that it has ended.")
    confirmed_at = models.DateTimeField(
        default=timezone.now, help_text="When the orchestrator said last that it wants this."
    )
    tries = models.PositiveIntegerField(default=0, help_text="Reports in a row without an answer.")
    trouble = models.CharField(max_length=500, blank=True)
    plan_fault = models.CharField(
        max_length=500, blank=True, help_text="Why the plan of its network is refused."
    )
    next_at = models.DateTimeField(default=timezone.now, db_index=True, help_text="When it reports next.")

    class Meta:
        indexes = [models.Index(fields=["next_at"], condition=models.Q(over=False), name="job_open")]

    def __str__(self) -> str:
        return f"job {self.deployment_id[:8]} of {self.site[-12:]}"

    @property
    def whole(self) -> bool:
        """Whether its orchestrator can only start and end it as a whole."""
        return not self.generation
