"""The models of parts and jobs: the orchestrator's and the provider's record of the same part of a deployment."""

from datetime import timedelta

from django.db import models
from django.utils import timezone

from deployments.rules.states import PartState
from node.models import Peer
from node.workers.claims import Leased


class Part(Leased):
    """The orchestrator's record of a deployment's instances on one other site.

    Each change of their desired state increments `generation`. A worker resends the full desired state until the
    site has reached that generation.
    """

    State = PartState

    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="parts",
        help_text="The deployment of which a part runs on the other site.",
    )
    site = models.CharField(max_length=160, help_text="The DID of the site that runs the part.")
    epoch = models.PositiveIntegerField(
        "first bidding round", help_text="The bidding round in which the other site got the part."
    )
    state = models.CharField(
        max_length=10,
        choices=[(choice.value, choice.value.title()) for choice in PartState],
        default=PartState.WANTED.value,
        help_text="How far the other site has come with the part, from the request to the end.",
    )
    generation = models.BigIntegerField(
        default=0, help_text="A counter that increases with each change of the part's desired state."
    )
    observed_generation = models.BigIntegerField(
        "confirmed generation",
        default=0,
        help_text="The latest generation of the desired state that the other site has confirmed.",
    )
    plan_generation = models.BigIntegerField(
        "network plan generation",
        default=0,
        help_text="Equal to the generation while the only unconfirmed change is the plan of the private network.",
    )
    refused_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the other site last refused to reserve the resources that the site had bid.",
    )
    problem = models.JSONField(
        "refusal", default=dict, blank=True, help_text="The other site's explanation of the last refusal."
    )
    trouble = models.CharField(
        "last error", max_length=500, blank=True, help_text="Why the last request to the other site failed."
    )
    tries = models.PositiveIntegerField(
        "failed requests",
        default=0,
        help_text="How many requests in a row the other site has not answered, or has refused for now.",
    )
    sequence = models.BigIntegerField(
        "last report number",
        default=0,
        help_text="The number of the newest report that was accepted from the other site. Older reports are ignored.",
    )
    next_at = models.DateTimeField(
        "next contact at",
        default=timezone.now,
        db_index=True,
        help_text="When this site next contacts the other site about the part.",
    )
    heard_at = models.DateTimeField(
        "last heard at",
        default=timezone.now,
        help_text="When this site last heard from the other site about the part.",
    )
    lost_at = models.DateTimeField(
        "lost since",
        null=True,
        blank=True,
        help_text="Since when the other site counts as lost. Empty while the other site responds.",
    )
    left_at = models.DateTimeField(
        "shut down at", null=True, blank=True, help_text="When the other site announced a shutdown."
    )
    offline_limit_s = models.FloatField(
        "offline limit",
        null=True,
        blank=True,
        help_text=(
            "For how many seconds the other site keeps running the part while this site is offline. Empty "
            "if the bid named no limit."
        ),
    )
    slack = models.DurationField(
        "extra lease time",
        default=timedelta,
        help_text=(
            "How much longer than usual the part's leases last. This site waits as much longer before "
            "counting the other site as lost."
        ),
    )
    stop_asked_at = models.DateTimeField(
        "stop requested at", null=True, blank=True, help_text="When this site decided to end the part."
    )
    former_addresses = models.JSONField(
        null=True,
        blank=True,
        help_text="The last addresses of a site that is no longer a peer. Only results are requested there.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the part was created."
    )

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

    @staticmethod
    def select_has_ended_agreement() -> models.Exists:
        """Select for a part whether its site has ended the agreement since its last report."""
        return models.Exists(
            Peer.objects.filter(
                did=models.OuterRef("site"), agreement_ended_at__gte=models.OuterRef("heard_at")
            )
        )


class Job(models.Model):
    """The provider's record of the part of another site's deployment that runs here.

    The job has its own deployment row, which the engine advances like any other. This row holds the agreement with
    the orchestrator, and what has been reported to it.
    """

    deployment = models.OneToOneField(
        "deployments.Deployment",
        primary_key=True,
        on_delete=models.CASCADE,
        related_name="job",
        help_text="The local deployment that runs the work for the other site.",
    )
    site = models.CharField(
        max_length=160, help_text="The DID of the site that owns the deployment (the orchestrator)."
    )
    person_name = models.CharField(
        "person's name",
        max_length=200,
        blank=True,
        default="",
        help_text="The name of the person who owns the work, if the other site shares names.",
    )
    epoch = models.PositiveIntegerField(
        "bidding round",
        help_text="The orchestrator's bidding round in which the part began. Messages about older rounds are ignored.",
    )
    generation = models.BigIntegerField(
        default=0,
        help_text="The number of the latest desired state that the orchestrator has sent.",
    )
    committed_until = models.DateTimeField(
        "reserved until",
        null=True,
        blank=True,
        help_text="When the reserved resources are released, unless the orchestrator has started the part.",
    )
    lease_s = models.FloatField(
        "lease",
        default=0.0,
        help_text=(
            "After how many seconds without contact to the orchestrator the part's leased instances are "
            "stopped. 0: never."
        ),
    )
    offline_limit_s = models.FloatField(
        "offline limit",
        null=True,
        blank=True,
        help_text=(
            "After how many seconds without contact to the orchestrator the part is paused. Empty if "
            "the bid named no limit."
        ),
    )
    budget_s = models.FloatField(
        "budgeted time",
        null=True,
        blank=True,
        help_text="For how many seconds the owner's budget pays for the part without contact to the orchestrator.",
    )
    lapsed = models.BooleanField(
        "lease expired", default=False, help_text="Whether the part was ended because the lease expired."
    )
    sequence = models.BigIntegerField(
        "last report number", default=0, help_text="The number of the newest report to the orchestrator."
    )
    digest = models.CharField(
        "reported state digest",
        max_length=64,
        blank=True,
        help_text="The hash of the part's state as the orchestrator last received that state.",
    )
    over = models.BooleanField(
        "end reported", default=False, help_text="Whether the orchestrator knows that the part has ended."
    )
    confirmed_at = models.DateTimeField(
        default=timezone.now, help_text="When the orchestrator last confirmed that the part is still wanted."
    )
    tries = models.PositiveIntegerField(
        "failed reports", default=0, help_text="How many reports in a row the orchestrator has not answered."
    )
    trouble = models.CharField(
        "last error", max_length=500, blank=True, help_text="Why the last report to the orchestrator failed."
    )
    plan_fault = models.CharField(
        "network plan error",
        max_length=500,
        blank=True,
        help_text="Why this site refused the plan of the part's private network.",
    )
    next_at = models.DateTimeField(
        "next report at",
        default=timezone.now,
        db_index=True,
        help_text="When this site next reports to the orchestrator.",
    )
    is_deleted = models.BooleanField(
        "deleted by its owner",
        default=False,
        db_default=False,
        help_text="The orchestrator has deleted the deployment, so nobody needs the files here.",
    )

    class Meta:
        indexes = [models.Index(fields=["next_at"], condition=models.Q(over=False), name="job_open")]
        verbose_name = "hosted part"

    def __str__(self) -> str:
        return f"part {self.deployment_id[:8]} of {self.site[-12:]}"
