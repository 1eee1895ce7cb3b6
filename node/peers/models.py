"""Rows of peers, their events, outgoing messages, invitations and the libp2p host."""

from __future__ import annotations

from typing import ClassVar

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.rules.version import is_version_at_least
from capabilities.statement_columns import StatedEvent
from node.peers.rules.endpoint import EndpointAddress, order_with_endpoint
from node.peers.rules.multiaddr import get_transport_name, is_endpoint_address


class Peer(Recorded):
    """A site this one knows: it was invited, it invited us, or it said hello and was allowed to."""

    not_recorded = (
        "record",
        "endpoint_key",
        "endpoint_address",
        "used_address",
        "answered_as",
        "answered_from",
        "last_seen_at",
        "last_error",
        "last_error_at",
        "left_at",
        "rtt_ms",
        "clock_offset_ms",
        "revocations_seen",
        "version",
        "greeted_at",
    )

    class Via(models.TextChoices):
        """How the site became known."""

        INVITED = "invited"
        JOINED = "joined"
        HELLO = "hello"

    # From the peer's own signed record.
    did = models.CharField(max_length=160, unique=True, help_text="did:key of the site's node.")
    name = models.CharField(max_length=64, blank=True, help_text="The name that it gives itself.")
    addresses = models.JSONField(default=list, blank=True, help_text="Where it can be reached, as it says.")
    record = models.JSONField(null=True, blank=True, editable=False, help_text="Its signed address record.")
    version = models.CharField(
        max_length=32, blank=True, editable=False, help_text="The release of its software."
    )
    # From the peer's signed hello.
    endpoint_key = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        db_index=True,
        help_text="The public key of the site's iroh endpoint; empty if the site has none.",
    )
    endpoint_address = models.TextField(
        blank=True, editable=False, help_text="The key of that endpoint, with its relay and its IP addresses."
    )
    # From the invitation.
    via = models.CharField(max_length=8, choices=Via.choices)
    since = models.DateTimeField(default=timezone.now, editable=False)
    # Set by people.
    blocked_at = models.DateTimeField(null=True, blank=True, editable=False)
    blocked_reason = models.CharField(max_length=200, blank=True, editable=False)
    gets_names = models.BooleanField(
        default=False, editable=False, help_text="It is told the names of the people whose work it runs."
    )
    # Measured.
    used_address = models.CharField(max_length=500, blank=True, editable=False, help_text="Worked last.")
    answered_as = models.CharField(
        max_length=255, blank=True, editable=False, help_text="The host that was dialled for its last answer."
    )
    answered_from = models.CharField(
        max_length=45, blank=True, editable=False, help_text="The IP address from which that answer came."
    )
    last_seen_at = models.DateTimeField(null=True, blank=True, editable=False)
    last_error = models.CharField(max_length=500, blank=True, editable=False)
    last_error_at = models.DateTimeField(null=True, blank=True, editable=False)
    left_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When the site said goodbye, if it has been silent since.",
    )
    rtt_ms = models.FloatField(null=True, blank=True, editable=False)
    greeted_at = models.DateTimeField(null=True, blank=True, editable=False, help_text="Our last hello.")
    clock_offset_ms = models.BigIntegerField(
        null=True, blank=True, editable=False, help_text="Its clock less ours, at the last hello."
    )
    revocations_seen = models.BigIntegerField(
        default=0, editable=False, help_text="Up to where its revocations are known here."
    )

    class Meta:
        ordering = ["name", "did"]

    def __str__(self) -> str:
        return self.name or self.did

    @property
    def way(self) -> str:
        """The transport that worked last or would be tried first: https, iroh or libp2p; empty without an address."""
        return get_transport_name(self._current_address)

    @property
    def shown_address(self) -> str:
        """The address of that transport; empty for iroh, whose address is a key that tells people nothing."""
        return "" if is_endpoint_address(self._current_address) else self._current_address

    @property
    def _current_address(self) -> str:
        if self.used_address:
            return self.used_address
        if self.endpoint_key:
            return order_with_endpoint(self.addresses, EndpointAddress(self.endpoint_key))[0]
        return next(iter(self.addresses), "")

    def has_min_release(self, release: str) -> bool:
        """Return whether the site runs `release` or a later one; false before its first hello.

        A site refuses requests with unknown fields, so check this before sending a field that `release` introduced.
        """
        return is_version_at_least(self.version, release)

    @property
    def pin(self) -> str:
        """SHA-256 of the certificate that the site's newest record names; empty when it has a public one."""
        return str((self.record or {}).get("tls", ""))

    @property
    def state(self) -> str:
        """Blocked, or the result of the last try: reachable or unreachable; unknown before the first."""
        if self.blocked_at:
            return "blocked"
        if self.last_error_at and (self.last_seen_at is None or self.last_error_at >= self.last_seen_at):
            return "unreachable"
        return "reachable" if self.last_seen_at else "unknown"

    @property
    def is_offline(self) -> bool:
        """Whether the site is unreachable, and has said that it shuts down."""
        return self.state == "unreachable" and self.left_at is not None


class ShownToken(models.Model):
    """A delegation that somebody else issued, and that its holder has sent with a message."""

    subject = models.CharField(max_length=160, help_text="DID of the holder.")
    digest = models.CharField(max_length=64)
    text = models.TextField(help_text="The token as JSON.")
    expires_at = models.DateTimeField(db_index=True)

    class Meta:
        constraints = [models.UniqueConstraint(fields=["subject", "digest"], name="shown_token_once")]

    def __str__(self) -> str:
        return f"a token of {self.subject}"


class PeerEvent(StatedEvent):
    """An event in the history of a known site: a hello in either direction, a failure, or a change of its record."""

    class Kind(models.TextChoices):
        """The kind of event."""

        HELLO = "hello", "our hello"
        GREETED = "greeted", "its hello"
        FAILED = "failed", "no answer"
        LEARNED = "learned", "new record"
        BLOCKED = "blocked", "blocked"
        UNBLOCKED = "unblocked", "unblocked"

    peer = models.ForeignKey(Peer, on_delete=models.CASCADE, related_name="events")
    at = models.DateTimeField(default=timezone.now, editable=False)
    kind = models.CharField(max_length=9, choices=Kind.choices)
    rtt_ms = models.FloatField(null=True, blank=True, help_text="How long our hello took.")
    text = models.CharField(max_length=500, blank=True)

    class Meta:
        ordering = ["-at", "-pk"]
        # The page of a site shows its newest events; the cleanup deletes the oldest of all.
        indexes = [
            models.Index(fields=["peer", "-at"], name="peerevent_newest"),
            models.Index(fields=["at"], name="peerevent_oldest"),
        ]

    def __str__(self) -> str:
        return f"{self.peer}: {self.get_kind_display()}"


class Outgoing(models.Model):
    """A message to a peer that must arrive: it is sent again until it has arrived or expired.

    waiting -> (row deleted)  the message has arrived
    waiting -> undelivered    it has expired; it stays listed with the reason
    undelivered -> waiting    somebody sends it again
    undelivered -> (deleted)  somebody discards it, or a month has passed
    """

    class State(models.TextChoices):
        """Whether the site still tries to send the message."""

        WAITING = "waiting"
        UNDELIVERED = "undelivered"

    peer = models.ForeignKey(Peer, on_delete=models.CASCADE, related_name="outgoing")
    key = models.CharField(max_length=300, help_text="The identity of the message, so that it is kept once.")
    behavior = models.CharField(max_length=255)
    payload = models.JSONField()
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    expires_at = models.DateTimeField()
    attempts = models.PositiveIntegerField(default=0)
    next_try_at = models.DateTimeField(default=timezone.now, db_index=True)
    last_error = models.CharField(max_length=500, blank=True)
    state = models.CharField(max_length=11, choices=State.choices, default=State.WAITING, db_index=True)
    ended_at = models.DateTimeField(null=True, blank=True, editable=False, help_text="When it was given up.")

    class Meta:
        verbose_name_plural = "outgoing messages"
        constraints = [models.UniqueConstraint(fields=["peer", "key"], name="outgoing_once")]

    def __str__(self) -> str:
        return f"{self.behavior} for {self.peer}"


class Invitation(Recorded):
    """An invitation to join this site: one site can use it, until it expires or is withdrawn.

    Its link contains a private key, of which only the DID is stored here. A token lets this DID, and nobody else, call
    the behavior that accepts the invitation.
    """

    not_recorded = ("granted",)

    did = models.CharField(
        max_length=160, unique=True, editable=False, help_text="The DID of the key in the link."
    )
    note = models.CharField(max_length=100, blank=True, help_text="The site or person that it is for.")
    admits_host = models.BooleanField(
        default=False,
        db_default=False,
        editable=False,
        help_text="Whether the invited machine becomes a host of this site, and so gets the site's keys.",
    )
    offers = models.JSONField(default=list, help_text="The behaviors that the joining site may call here.")
    asks = models.JSONField(default=list, help_text="The behaviors that this site may call there.")
    created_by = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="invitations")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    expires_at = models.DateTimeField(db_index=True)
    member_until = models.DateTimeField(help_text="When what it grants ends.")
    used_at = models.DateTimeField(null=True, blank=True, editable=False)
    used_by = models.CharField(max_length=160, blank=True, editable=False, help_text="DID of who joined.")
    granted = models.JSONField(null=True, blank=True, editable=False, help_text="The token it was given.")
    ended_at = models.DateTimeField(null=True, blank=True, editable=False, help_text="Taken back.")

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return self.note or f"invitation of {self.created_at:%Y-%m-%d}"

    @property
    def state(self) -> str:
        """Open, used, expired or ended."""
        if self.used_at:
            return "used"
        if self.ended_at:
            return "ended"
        return "expired" if self.expires_at <= timezone.now() else "open"


class NetworkHost(models.Model):
    """The site's one libp2p host: the process that runs it, since when, and the addresses at which it listens.

    There is one row. The process that takes it with a conditional UPDATE runs the host until `beat_at` is older than
    the lease.
    """

    class State(models.TextChoices):
        """Whether the host can be used."""

        DOWN = "down"
        UP = "up"
        FAILED = "failed"

    ONE: ClassVar[int] = 1

    id = models.PositiveSmallIntegerField(primary_key=True, default=1, editable=False)
    holder = models.CharField(max_length=300, blank=True, editable=False, help_text="Machine and home.")
    pid = models.IntegerField(default=0, editable=False)
    beat_at = models.DateTimeField(null=True, blank=True, editable=False, help_text="Its last sign of life.")
    since = models.DateTimeField(null=True, blank=True, editable=False)
    state = models.CharField(max_length=6, choices=State.choices, default=State.DOWN, editable=False)
    detail = models.CharField(max_length=500, blank=True, editable=False, help_text="Why it is not up.")
    addresses = models.JSONField(default=list, blank=True, editable=False, help_text="Where it listens.")

    def __str__(self) -> str:
        return f"libp2p host ({self.state})"
