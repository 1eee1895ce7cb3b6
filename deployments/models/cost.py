"""Rows about money: limits, budgets, the meter, contracts and statements.

Amounts are text, because SQLite stores decimals as binary fractions.
"""

from __future__ import annotations

from functools import cached_property

from django.db import models
from django.db.models import Q
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from deployments.billing.cost.rules.amounts import ChargeKind
from deployments.billing.cost.rules.contract import SignedContract, shorten_contract_did
from deployments.billing.cost.rules.spans import OPEN, Span, from_epoch_second
from deployments.billing.cost.rules.statement import SignedStatement, StatementState


class PriceLimit(Recorded):
    """The hourly price above which a person must approve a deployment before it starts."""

    identity = models.OneToOneField(Identity, on_delete=models.CASCADE, related_name="price_limit")
    amount = models.CharField(max_length=40, help_text="For an hour, as a decimal.")
    currency = models.CharField(max_length=10, blank=True)

    def __str__(self) -> str:
        return f"{self.identity} is asked above {self.amount} {self.currency} an hour"


class Budget(Recorded):
    """The money that a person or a team may spend on other sites each month, in one currency."""

    identity = models.ForeignKey(Identity, null=True, blank=True, on_delete=models.CASCADE, related_name="+")
    team = models.ForeignKey(
        "capabilities.Team", null=True, blank=True, on_delete=models.CASCADE, related_name="+"
    )
    amount = models.CharField(max_length=40, help_text="For a month, as a decimal.")
    currency = models.CharField(max_length=10)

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

    site = models.CharField(max_length=160, help_text="DID of the other site.")
    given = models.BooleanField(help_text="This site is the provider.")

    class Meta:
        abstract = True


class Charge(Between):
    """A metered period at one price. It stores copies of all names, because it outlives its deployment."""

    kind = models.CharField(max_length=10, choices=[(choice.value, choice.value) for choice in ChargeKind])
    subject = models.CharField(
        max_length=160, blank=True, help_text="Id of the deployment, or name of the volume."
    )
    key = models.CharField(
        max_length=400, help_text="The thing that is counted, such as the instance NAME~ROUND."
    )
    number = models.PositiveIntegerField(default=0, help_text="Counts the spans of that thing.")
    start = models.BigIntegerField(help_text="In seconds since 1970.")
    end = models.BigIntegerField(
        default=OPEN, help_text="The first second after it; far ahead while it goes on."
    )
    price = models.CharField(max_length=100, default="0")
    per_s = models.BigIntegerField(help_text="The price is for so many seconds; 0: it is due once.")
    currency = models.CharField(max_length=10, blank=True)
    contract = models.CharField(max_length=160, blank=True, help_text="Its DID.")
    volume_rate = models.CharField(max_length=60, blank=True, help_text="The rate for volumes in its bid.")
    name = models.CharField(max_length=200, blank=True)
    person = models.CharField(max_length=16, blank=True, help_text="The key of the person at the provider.")
    person_name = models.CharField(max_length=200, blank=True)
    owner = models.ForeignKey(Identity, null=True, blank=True, on_delete=models.SET_NULL, related_name="+")
    team = models.ForeignKey(
        "capabilities.Team", null=True, blank=True, on_delete=models.SET_NULL, related_name="+"
    )
    machine = models.CharField(max_length=160, blank=True, help_text="Peer id of the node.")
    machine_name = models.CharField(max_length=64, blank=True)
    allocation = models.CharField(max_length=255, blank=True, help_text="The key of the instance's row.")
    boot = models.CharField(max_length=40, blank=True, help_text="Id of the boot in which the node began it.")
    booted = models.FloatField(default=0.0, help_text="The time of that boot, by the clock of `start`.")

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

    document = models.JSONField(default=dict, blank=True, help_text="This site's copy, with all signatures.")
    untold = models.BooleanField(default=False, help_text="The other site may lack a part of this copy.")
    tell_at = models.DateTimeField(null=True, blank=True, db_index=True, help_text="When it is sent next.")
    trouble = models.CharField(max_length=500, blank=True, help_text="Why it has not arrived.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        abstract = True


class Contract(Recorded, Exchanged):
    """A contract. The columns repeat what queries need of its document."""

    not_recorded = ("document", "untold", "tell_at", "trouble")

    did = models.CharField(primary_key=True, max_length=160)
    signed = models.BooleanField(default=False, help_text="Both sites have signed it.")
    leave_at = models.DateTimeField(help_text="It takes no work from then on.")
    ends_at = models.DateTimeField()
    settled_at = models.DateTimeField(
        null=True, blank=True, help_text="All its statements are paid since then."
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
    """The statement of a period within one month. The columns repeat what lists need of its document."""

    not_recorded = ("document", "untold", "tell_at", "trouble")

    id = models.CharField(primary_key=True, max_length=16)
    site_name = models.CharField(
        max_length=200, blank=True, help_text="It outlasts the agreement with the site."
    )
    start = models.BigIntegerField(help_text="In seconds since 1970.")
    end = models.BigIntegerField()
    standing = models.CharField(
        max_length=11,
        default=StatementState.DUE.value,
        choices=[(choice.value, choice.value) for choice in StatementState],
    )
    seconds = models.BigIntegerField(default=0, help_text="The time of all instances.")
    totals = models.JSONField(default=list, blank=True, help_text="The money that is due.")
    differences = models.PositiveIntegerField(default=0, help_text="The lines on which the sites disagree.")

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
