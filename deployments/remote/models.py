"""The models of shares and jobs: the orchestrator's and the provider's record of the same part of a deployment."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from node.workers.claims import Leased


class Share(Leased):
    """The part of a deployment that another site won in one bidding round (`epoch`), as the orchestrator records it.

        wanted -> committed -> allocating -> allocated -> ended
        wanted | allocating -> refused -> reverting -> ended
        any of them -> reverting -> ended

    A worker reads from the row which message is due, and sends it to the site until the site has answered.
    """

    class State(models.TextChoices):
        """The progress of a share."""

        WANTED = "wanted"
        COMMITTED = "committed"
        ALLOCATING = "allocating"
        ALLOCATED = "allocated"
        REFUSED = "refused"
        REVERTING = "reverting"
        ENDED = "ended"

    deployment = models.ForeignKey("deployments.Deployment", on_delete=models.CASCADE, related_name="shares")
    site = models.CharField(max_length=160, help_text="DID of the site.")
    epoch = models.PositiveIntegerField(help_text="The round in which it won; a later one outbids it.")
    state = models.CharField(max_length=10, choices=State.choices, default=State.WANTED)
    nodes = models.JSONField(help_text="Ensemble node to the id of the node that has it.")
    ports = models.JSONField(default=dict, blank=True, help_text="Allocation to the ports it was given.")
    host = models.CharField(max_length=255, blank=True, help_text="Where its public ports are.")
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
    stop_asked_at = models.DateTimeField(null=True, blank=True, help_text="Its end is wanted since then.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["deployment", "site", "epoch"], name="share_once_an_epoch")
        ]

    def __str__(self) -> str:
        return f"share of {self.site[-12:]} in {self.deployment}"


class Job(models.Model):
    """The part of another site's deployment that this site runs, as the provider records it.

    The job has a deployment row for the part that runs here, which advances like any other. This row holds the
    agreement with the orchestrator, and what the orchestrator has been told.
    """

    deployment = models.OneToOneField(
        "deployments.Deployment", primary_key=True, on_delete=models.CASCADE, related_name="job"
    )
    site = models.CharField(max_length=160, help_text="DID of the site that orchestrates it.")
    epoch = models.PositiveIntegerField(help_text="The orchestrator's round; an older one counts no more.")
    committed_until = models.DateTimeField(
        null=True, blank=True, help_text="It is let go of unless allocated."
    )
    lease_s = models.FloatField(
        default=0.0,
        help_text="So long without its orchestrator it ends by itself, because another may take its place; 0: never.",
    )
    lapsed = models.BooleanField(default=False, help_text="It has ended by itself: its lease was over.")
    sequence = models.BigIntegerField(default=0, help_text="The number of the newest report.")
    told = models.CharField(max_length=64, blank=True, help_text="Digest of what the orchestrator knows.")
    over = models.BooleanField(default=False, help_text="The orchestrator knows that it has ended.")
    confirmed_at = models.DateTimeField(
        default=timezone.now, help_text="When the orchestrator said last that it wants this."
    )
    tries = models.PositiveIntegerField(default=0, help_text="Reports in a row without an answer.")
    trouble = models.CharField(max_length=500, blank=True)
    next_at = models.DateTimeField(default=timezone.now, db_index=True, help_text="When it reports next.")

    def __str__(self) -> str:
        return f"job {self.deployment_id[:8]} of {self.site[-12:]}"
