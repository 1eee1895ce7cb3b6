"""The models of bid requests and bids, both sent and received."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from node.models import Node


class BidRequest(models.Model):
    """The request of one bidding round, sent for a local deployment or received from another site.

    A local round stays open until this site's nodes and all contacted sites have responded, or until `closes_at`.
    `closes_at` is null until a worker starts to collect bids. If that worker dies, the round stays open, and
    another worker sends the request to all sites again.
    """

    deployment = models.ForeignKey(
        "deployments.Deployment",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="bid_requests",
        help_text="For which it was sent; empty for what was received.",
    )
    ensemble_id = models.CharField(max_length=64, blank=True, help_text="As the request names it.")
    site = models.CharField(
        max_length=160, blank=True, help_text="DID of the site that asks; empty: this one."
    )
    round = models.BigIntegerField(default=1, help_text="The request's Nonce.")
    standby = models.CharField(
        max_length=255, blank=True, help_text="The ensemble node for which it seeks a standby."
    )
    request = models.JSONField(help_text="EnsembleBidRequest as it goes over the wire.")
    outdated = models.JSONField(
        default=dict,
        blank=True,
        help_text="DID of a site to the member `Outdated`, which only that site gets.",
    )
    asked = models.JSONField(default=list, blank=True, help_text="DIDs of the sites that it was sent to.")
    unanswered = models.JSONField(
        default=dict, blank=True, help_text="DID of a site to why it has not answered."
    )
    own_only = models.TextField(
        blank=True,
        default="",
        help_text="Why it may use only this site's machines, so that no site was asked.",
    )
    gossip = models.JSONField(
        default=dict,
        blank=True,
        help_text="The last wave in which it was asked by gossip: Wave, Above, Rate; empty: it was not.",
    )
    links = models.JSONField(
        default=list,
        blank=True,
        help_text="Measured ways between bidders: source, target (ids of nodes), rtt_ms or error, by.",
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    closes_at = models.DateTimeField(
        null=True, blank=True, help_text="No longer than that answers are waited for."
    )
    closed_at = models.DateTimeField(null=True, blank=True, help_text="Since then it takes no answers.")
    decided = models.BooleanField(default=False, help_text="A placement was looked for among its bids.")

    class Meta:
        indexes = [models.Index(fields=["site", "ensemble_id", "round"], name="bid_request_received")]

    def __str__(self) -> str:
        return f"bid request {self.round} of {self.deployment or self.ensemble_id[:8]}"


class Bid(models.Model):
    """One node's response for one ensemble node: a bid, or a refusal with all its reasons."""

    class Verdict(models.TextChoices):
        """The result of a bid."""

        OFFERED = "offered"
        WON = "won"
        LOST = "lost"
        REFUSED = "refused"

    request = models.ForeignKey(BidRequest, on_delete=models.CASCADE, related_name="bids")
    node = models.ForeignKey(Node, on_delete=models.PROTECT, related_name="bids")
    ensemble_node = models.CharField(max_length=255)
    verdict = models.CharField(max_length=8, choices=Verdict.choices)
    bid = models.JSONField(
        default=dict, blank=True, help_text="The bid, or the signed refusal, as it goes over the wire."
    )
    reasons = models.JSONField(default=list, blank=True)
    cost = models.FloatField(null=True, blank=True, help_text="The figure that the placement minimises.")
    terms = models.JSONField(default=dict, blank=True, help_text="The parts that the cost is made of.")
    why = models.JSONField(default=dict, blank=True, help_text="Why it won or lost.")
    valid_until = models.DateTimeField(null=True, blank=True, help_text="So long the offer binds.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        constraints = [models.UniqueConstraint(fields=["request", "node", "ensemble_node"], name="bid_once")]

    def __str__(self) -> str:
        return f"{self.node} {self.verdict} {self.ensemble_node}"
