"""The models of bid requests and bids, both sent and received."""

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
        help_text="The deployment for which bids are requested. Empty for a request from another site.",
    )
    ensemble_id = models.CharField(
        "ensemble ID",
        max_length=64,
        blank=True,
        help_text="The ID of the deployment, as stated in the request.",
    )
    site = models.CharField(
        max_length=160,
        blank=True,
        help_text="The DID of the site that sent the request. Empty for a request of this site.",
    )
    round = models.BigIntegerField(
        "bidding round",
        default=1,
        help_text="The number of the deployment's bidding round, sent as the request's Nonce.",
    )
    standby = models.CharField(
        max_length=255,
        blank=True,
        help_text="The ensemble node for which a standby machine is sought. Empty for an ordinary request.",
    )
    request = models.JSONField(help_text="The EnsembleBidRequest message, as sent between sites.")
    outdated = models.JSONField(
        "outdated instances",
        default=dict,
        blank=True,
        help_text=(
            "By a site's DID: the instances on that site that an update replaces. Only that site receives "
            "the entry."
        ),
    )
    asked = models.JSONField(
        "sites asked",
        default=list,
        blank=True,
        help_text="The DIDs of the sites to which the request was sent.",
    )
    unanswered = models.JSONField(
        "sites without answer",
        default=dict,
        blank=True,
        help_text="By a site's DID: why that site has not answered.",
    )
    late_sites = models.JSONField(
        "late sites",
        default=list,
        blank=True,
        help_text="The DIDs of the sites for which the round was too short.",
    )
    own_only = models.TextField(
        "reason for own machines only",
        blank=True,
        default="",
        help_text="Why the deployment may use only this site's machines, so that no other site was asked.",
    )
    gossip = models.JSONField(
        default=dict,
        blank=True,
        help_text=(
            "The parameters (Wave, Above, Rate) of the request's last broadcast by gossip. Empty if the "
            "request was not broadcast."
        ),
    )
    links = models.JSONField(
        "measured links",
        default=list,
        blank=True,
        help_text=(
            "The connections measured between bidding nodes: source, target, the round-trip time (rtt_ms) "
            "or an error, and who measured (by)."
        ),
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the request was created or received."
    )
    closes_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the site stops waiting for bids. Empty until a worker starts to collect bids.",
    )
    closed_at = models.DateTimeField(
        null=True, blank=True, help_text="When the site stopped accepting bids for this request."
    )
    decided = models.BooleanField(
        default=False, help_text="Whether the site has already searched the bids for a placement."
    )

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

    request = models.ForeignKey(
        BidRequest,
        on_delete=models.CASCADE,
        related_name="bids",
        help_text="The bid request to which the node responded.",
    )
    node = models.ForeignKey(
        Node, on_delete=models.PROTECT, related_name="bids", help_text="The node that bid or refused."
    )
    ensemble_node = models.CharField(
        max_length=255, help_text='The entry under "nodes" in the ensemble file for which the node bid.'
    )
    verdict = models.CharField(
        max_length=8,
        choices=Verdict.choices,
        help_text="Whether the bid is still open (offered), has won or lost, or the node refused to bid.",
    )
    bid = models.JSONField(
        "signed bid",
        default=dict,
        blank=True,
        help_text="The bid or the signed refusal, as sent between sites.",
    )
    reasons = models.JSONField(
        "refusal reasons",
        default=list,
        blank=True,
        help_text="The checks that failed, if the node refused to bid.",
    )
    cost = models.FloatField(
        null=True, blank=True, help_text="The score of the bid. The placement prefers bids with lower scores."
    )
    terms = models.JSONField(
        "cost components",
        default=dict,
        blank=True,
        help_text="The components from which the cost was computed.",
    )
    why = models.JSONField("explanation", default=dict, blank=True, help_text="Why the bid won or lost.")
    valid_until = models.DateTimeField(
        null=True, blank=True, help_text="Until when the node is bound by the bid."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the bid was stored."
    )

    class Meta:
        constraints = [models.UniqueConstraint(fields=["request", "node", "ensemble_node"], name="bid_once")]

    def __str__(self) -> str:
        return f"{self.node} {self.verdict} {self.ensemble_node}"
