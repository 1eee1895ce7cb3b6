"""Rows about money: limits, budgets, the meter, contracts and statements.

Amounts are text, because SQLite stores decimals as binary fractions.
"""

from functools import cached_property

from django.db import models
from django.db.models import Q
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.contract import SignedContract, shorten_contract_did
from deployments.costs.rules.spans import OPEN, Span, SpanEnd, from_epoch_second
from deployments.costs.rules.statement import SignedStatement, StatementState


class PriceLimit(Recorded):
    """The hourly price above which a person must approve a deployment before it starts."""

    identity = models.OneToOneField(
        Identity,
        on_delete=models.CASCADE,
        related_name="price_limit",
        verbose_name="person",
        help_text="The person who must approve deployments above the limit.",
    )
    amount = models.CharField(
        max_length=40, help_text="The highest price per hour that needs no approval, as a decimal number."
    )
    currency = models.CharField(max_length=10, blank=True, help_text="The currency of the amount.")

    def __str__(self) -> str:
        return f"{self.identity} is asked above {self.amount} {self.currency} an hour"


class Budget(Recorded):
    """The money that a person or a team may spend on other sites each month, in one currency."""

    identity = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="+",
        verbose_name="person",
        help_text="The person whose spending is limited. Empty for a team's budget.",
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The team whose spending is limited. Empty for a person's budget.",
    )
    amount = models.CharField(
        max_length=40, help_text="The most that may be spent in one month, as a decimal number."
    )
    currency = models.CharField(max_length=10, help_text="The currency of the amount.")

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["identity", "currency"], name="budget_of_person"),
            models.UniqueConstraint(fields=["team", "currency"], name="budget_of_team"),
            models.CheckConstraint(condition=Q(identity=None) ^ Q(team=None), name="budget_of_one"),
        ]

    def __str__(self) -> str:
        return f"budget of {self.identity or self.team} in {self.currency}"


class Between(models.Model):
    """The base of records about work between this site and another one, in one direction."""

    site = models.CharField(max_length=160, help_text="The DID of the other site.")
    given = models.BooleanField(
        "provided by this site",
        help_text="Whether this site runs the work for the other site, rather than the reverse.",
    )

    class Meta:
        abstract = True


class Charge(Between):
    """A metered period at one price. It stores copies of all names, because it outlives its deployment."""

    kind = models.CharField(
        max_length=10,
        choices=[(choice.value, choice.value) for choice in ChargeKind],
        help_text="The type of the charge, such as the running time of an instance or the storage of a volume.",
    )
    subject = models.CharField(
        max_length=160,
        blank=True,
        help_text="The ID of the deployment, or the name of the volume, that is charged for.",
    )
    key = models.CharField(
        "metered item", max_length=400, help_text="The item that is metered, such as the instance NAME~ROUND."
    )
    number = models.PositiveIntegerField(
        "period number",
        default=0,
        help_text="The position of this period among the metered periods of the same item.",
    )
    start = models.BigIntegerField(help_text="When the period began, in seconds since 1970.")
    end = models.BigIntegerField(
        default=OPEN,
        help_text=(
            "The first second after the period, in seconds since 1970. Far in the future while the period "
            "lasts."
        ),
    )
    price = models.CharField(
        max_length=100,
        default="0",
        help_text="The price for one pricing interval, as an exact number in text.",
    )
    per_s = models.BigIntegerField(
        "pricing interval",
        help_text="The number of seconds that the price pays for. 0: the price is due once.",
    )
    currency = models.CharField(max_length=10, blank=True, help_text="The currency of the price.")
    contract = models.CharField(
        max_length=160, blank=True, help_text="The DID of the contract that sets the price, if any."
    )
    volume_rate = models.CharField(
        max_length=60, blank=True, help_text="The price for storing volumes that the winning bid stated."
    )
    name = models.CharField(
        max_length=200,
        blank=True,
        help_text="The name of the deployment or volume at the time of the charge.",
    )
    person = models.CharField(
        "person's key",
        max_length=16,
        blank=True,
        help_text="The key by which the providing site knows the person who owns the work.",
    )
    person_name = models.CharField(
        "person's name",
        max_length=200,
        blank=True,
        help_text="The name of the person who owns the work, if known.",
    )
    owner = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The identity that owns the work.",
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The team against whose budget the charge counts, if any.",
    )
    machine = models.CharField(
        max_length=160, blank=True, help_text="The peer ID of the node that did the work."
    )
    machine_name = models.CharField(
        max_length=64, blank=True, help_text="The name of the node that did the work."
    )
    allocation = models.CharField(
        max_length=255, blank=True, help_text="The primary key of the allocation instance that is metered."
    )
    boot = models.CharField(
        "boot ID",
        max_length=40,
        blank=True,
        help_text="The ID of the machine's boot during which the period began.",
    )
    booted = models.FloatField(
        "boot time",
        default=0.0,
        help_text=(
            "When the machine booted, in seconds since 1970. A change of this time reveals that the clock "
            "was set."
        ),
    )
    end_reason = models.CharField(  # noqa: DJ001
        max_length=8,
        null=True,
        blank=True,
        choices=[(reason.value, reason.value) for reason in SpanEnd],
        help_text="For interrupted work: whether the work was evicted or the machine went offline.",
    )

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["subject", "key", "number", "site", "given", "kind"], name="charged_once"
            )
        ]
        indexes = [
            models.Index(fields=["end"], name="charge_of_month"),
            models.Index(fields=["site", "given", "end"], name="charge_of_site"),
            models.Index(fields=["site", "machine", "start"], name="charge_on_machine"),
        ]

    def __str__(self) -> str:
        return f"{self.kind} {self.name} from {from_epoch_second(self.start):%Y-%m-%d %H:%M:%S}"

    @property
    def span(self) -> Span:
        """The metered period, in seconds."""
        return Span(self.start, self.end)


class Exchanged(Between):
    """A signed document of which the other site keeps a copy, too."""

    document = models.JSONField(
        default=dict, blank=True, help_text="This site's copy of the signed document, with all signatures."
    )
    untold = models.BooleanField(
        "needs sending",
        default=False,
        help_text="Whether this copy has changes that the other site may not have received.",
    )
    tell_at = models.DateTimeField(
        "next sending at",
        null=True,
        blank=True,
        db_index=True,
        help_text="When this site next sends the document to the other site.",
    )
    trouble = models.CharField(
        "last error",
        max_length=500,
        blank=True,
        help_text="Why the document could not be delivered to the other site.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When this site first stored the document."
    )

    class Meta:
        abstract = True


class Contract(Recorded, Exchanged):
    """An agreement on prices between two sites. The columns repeat the parts of the document that queries need."""

    not_recorded = ("document", "untold", "tell_at", "trouble")

    did = models.CharField(
        "DID", primary_key=True, max_length=160, help_text="The DID that identifies the contract."
    )
    signed = models.BooleanField(default=False, help_text="Whether both sites have signed the contract.")
    leave_at = models.DateTimeField(
        "closed to new work at", help_text="From when no new work is accepted under the contract."
    )
    ends_at = models.DateTimeField(help_text="When the contract ends.")
    settled_at = models.DateTimeField(
        null=True, blank=True, help_text="When the last statement under the contract was paid."
    )

    class Meta:
        ordering = ["-created_at", "did"]

    def __str__(self) -> str:
        return f"contract {shorten_contract_did(self.did)}"

    @cached_property
    def paper(self) -> SignedContract:
        """Its document."""
        return SignedContract.model_validate(self.document)


class Statement(Recorded, Exchanged):
    """A bill between two sites for a period within one month. The columns repeat what lists need of the document."""

    not_recorded = ("document", "untold", "tell_at", "trouble")

    id = models.CharField("ID", primary_key=True, max_length=16, help_text="The ID of the statement.")
    site_name = models.CharField(
        max_length=200,
        blank=True,
        help_text="The name of the other site, copied so that the name outlasts the connection to that site.",
    )
    start = models.BigIntegerField(help_text="When the billed period began, in seconds since 1970.")
    end = models.BigIntegerField(help_text="When the billed period ended, in seconds since 1970.")
    standing = models.CharField(
        "state",
        max_length=11,
        default=StatementState.DUE.value,
        choices=[(choice.value, choice.value) for choice in StatementState],
        help_text="How far the two sites have come in agreeing on the statement and settling the amount.",
    )
    seconds = models.BigIntegerField(
        "billed time", default=0, help_text="The running time of all billed instances together, in seconds."
    )
    totals = models.JSONField(default=list, blank=True, help_text="The amounts that are due, by currency.")
    differences = models.PositiveIntegerField(
        default=0, help_text="The number of lines on which the two sites disagree."
    )

    class Meta:
        ordering = ["-start", "id"]
        constraints = [
            models.UniqueConstraint(fields=["site", "given", "start"], name="one_statement_a_period")
        ]

    def __str__(self) -> str:
        return f"statement {self.id[:8]}"

    @cached_property
    def paper(self) -> SignedStatement:
        """Its document. A statement that is only due has none."""
        return SignedStatement.model_validate(self.document)
