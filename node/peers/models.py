"""Rows of peers, their pools and events, outgoing messages, invitations and the libp2p host."""

from datetime import datetime
from typing import ClassVar

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Credential, Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import ns_to_datetime
from capabilities.statement_columns import StatedEvent
from capabilities.token.rules.tokens import Token
from node.pages.rules.states import derive_site_state
from node.peers.rules.endpoint import EndpointAddress, order_with_endpoint
from node.peers.rules.membership import Membership
from node.peers.rules.multiaddr import get_transport_name, is_endpoint_address
from node.peers.rules.releases import find_release_refusal


class Peer(Recorded):
    """Another site that this site knows: through an invitation, a shared pool, or an authorized hello message."""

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
        POOL = "pool"
        HELLO = "hello"

    # From the peer's own signed record.
    did = models.CharField(
        "DID",
        max_length=160,
        unique=True,
        help_text="The decentralized identifier (did:key) of the other site.",
    )
    name = models.CharField(max_length=64, blank=True, help_text="The name that the other site has chosen.")
    addresses = models.JSONField(
        default=list, blank=True, help_text="The addresses at which the other site claims to be reachable."
    )
    record = models.JSONField(
        "address record",
        null=True,
        blank=True,
        editable=False,
        help_text="The other site's signed record of name and addresses.",
    )
    version = models.CharField(
        "release",
        max_length=32,
        blank=True,
        editable=False,
        help_text="The dmsweb release that the other site runs.",
    )
    # From the peer's signed hello.
    endpoint_key = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        db_index=True,
        help_text="The public key of the other site's iroh endpoint. Empty for a site without one.",
    )
    endpoint_address = models.TextField(
        blank=True,
        editable=False,
        help_text="The key of the other site's iroh endpoint, with the endpoint's relay and IP addresses.",
    )
    # From the invitation.
    via = models.CharField(
        "known through",
        max_length=8,
        choices=Via.choices,
        help_text=(
            "How the sites met: this site invited the other, joined by the other's invitation, shares a pool "
            "with the other, or received a hello message."
        ),
    )
    since = models.DateTimeField(
        "known since",
        default=timezone.now,
        editable=False,
        help_text="When this site first stored the other site.",
    )
    # Set by people.
    blocked_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When an operator blocked the other site. Empty while the site is not blocked.",
    )
    blocked_reason = models.CharField(
        max_length=200, blank=True, editable=False, help_text="Why the operator blocked the other site."
    )
    gets_names = models.BooleanField(
        "receives people's names",
        default=False,
        editable=False,
        help_text="Whether the other site is told the names of the people whose work runs there.",
    )
    # Measured.
    used_address = models.CharField(
        "last working address",
        max_length=500,
        blank=True,
        editable=False,
        help_text="The address at which the other site last answered.",
    )
    answered_as = models.CharField(
        "last dialled host",
        max_length=255,
        blank=True,
        editable=False,
        help_text="The host name that this site dialled when the other site last answered.",
    )
    answered_from = models.CharField(
        "last IP address",
        max_length=45,
        blank=True,
        editable=False,
        help_text="The IP address from which the other site last answered.",
    )
    last_seen_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When this site last heard from the other site."
    )
    last_error = models.CharField(
        max_length=500,
        blank=True,
        editable=False,
        help_text="Why the last failed request to the other site failed.",
    )
    last_error_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When a request to the other site last failed."
    )
    left_at = models.DateTimeField(
        "shut down at",
        null=True,
        blank=True,
        editable=False,
        help_text="When the other site announced a shutdown. Emptied when that site is heard from again.",
    )
    agreement_ended_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When this site learned that the other site has ended the agreement. Emptied by a new agreement.",
    )
    rtt_ms = models.FloatField(
        "round-trip time",
        null=True,
        blank=True,
        editable=False,
        help_text="The last measured round-trip time to the other site, in milliseconds.",
    )
    greeted_at = models.DateTimeField(
        "last hello at",
        null=True,
        blank=True,
        editable=False,
        help_text="When this site last sent a hello message to the other site.",
    )
    clock_offset_ms = models.BigIntegerField(
        "clock offset",
        null=True,
        blank=True,
        editable=False,
        help_text="How many milliseconds the other site's clock was ahead of this site's at the last hello message.",
    )
    revocations_seen = models.BigIntegerField(
        "revocation cursor",
        default=0,
        editable=False,
        help_text="The position up to which this site has fetched the other site's list of revoked tokens.",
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

    @property
    def release_refusal(self) -> Refusal | None:
        """The refusal of the site, if its last hello has named a release that is too old."""
        return find_release_refusal(str(self), self.version)

    @property
    def record_version(self) -> int:
        """When the site signed its newest record, in ns since 1970; 0 without one."""
        return int((self.record or {}).get("issued", 0))

    @property
    def record_signed_at(self) -> datetime | None:
        """The site's last sign of life, which gossip also brings from a site that this one cannot reach."""
        return ns_to_datetime(self.record_version) if self.record_version else None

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

    @property
    def shown_state(self) -> str:
        """The state for people."""
        return derive_site_state(
            self.state, offline=self.is_offline, agreement_ended=bool(self.agreement_ended_at)
        )


class PoolMemberQuerySet(models.QuerySet["PoolMember"]):
    """Queries for the members of shared pools."""

    def unexpired(self) -> PoolMemberQuerySet:
        """Return the members whose token has not expired."""
        return self.filter(expires_at__gt=timezone.now())


class PoolMember(models.Model):
    """Another member of one of this site's shared pools, with the newest record that it has signed for that pool."""

    peer = models.ForeignKey(
        Peer, on_delete=models.CASCADE, related_name="memberships", help_text="The site that is a member."
    )
    pool = models.CharField(max_length=160, help_text="The DID that identifies the shared pool.")
    token = models.JSONField(help_text="The UCAN token that makes the site a member.")
    expires_at = models.DateTimeField(help_text="When the membership expires.")
    record = models.JSONField(
        help_text="The site's signed record, which gossip passes on to the other members."
    )
    version = models.BigIntegerField(help_text="When the site signed the record, in nanoseconds since 1970.")

    objects = PoolMemberQuerySet.as_manager()

    class Meta:
        verbose_name = "pool member"
        constraints = [models.UniqueConstraint(fields=["pool", "peer"], name="pool_member_once")]

    def __str__(self) -> str:
        return f"{self.peer} in the pool {self.pool}"

    @property
    def membership(self) -> Membership:
        """The stored token, which was verified when it arrived."""
        return Membership(Token.parse(self.token))


class ShownToken(models.Model):
    """A UCAN token from another issuer, which its holder has presented in a message to this site."""

    subject = models.CharField(max_length=160, help_text="The DID of the token's holder.")
    digest = models.CharField(
        max_length=64, help_text="The hash of the token, by which duplicates are recognized."
    )
    text = models.TextField("token", help_text="The signed token as JSON.")
    expires_at = models.DateTimeField(db_index=True, help_text="When the token expires.")

    class Meta:
        verbose_name = "presented token"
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

    peer = models.ForeignKey(
        Peer,
        on_delete=models.CASCADE,
        related_name="events",
        help_text="The other site that the event concerns.",
    )
    at = models.DateTimeField(
        "time", default=timezone.now, editable=False, help_text="When the event happened."
    )
    kind = models.CharField(
        max_length=9,
        choices=Kind.choices,
        help_text="The type of the event, such as a hello message or a failed request.",
    )
    rtt_ms = models.FloatField(
        "round-trip time",
        null=True,
        blank=True,
        help_text="For a hello message from this site: the time until the answer, in milliseconds.",
    )
    text = models.CharField(max_length=500, blank=True, help_text="The details of the event, as a sentence.")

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

    peer = models.ForeignKey(
        Peer,
        on_delete=models.CASCADE,
        related_name="outgoing",
        help_text="The site to which the message is sent.",
    )
    key = models.CharField(
        "deduplication key",
        max_length=300,
        help_text="Identifies the message, so that the same message is queued only once.",
    )
    behavior = models.CharField(
        max_length=255,
        help_text="The path of the behavior (operation) that the message calls on the other site.",
    )
    payload = models.JSONField(help_text="The body of the message.")
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the message was queued."
    )
    expires_at = models.DateTimeField(help_text="When this site stops trying to deliver the message.")
    attempts = models.PositiveIntegerField(
        default=0, help_text="How often this site has tried to deliver the message."
    )
    next_try_at = models.DateTimeField(
        default=timezone.now, db_index=True, help_text="When this site next tries to deliver the message."
    )
    last_error = models.CharField(max_length=500, blank=True, help_text="Why the last try failed.")
    state = models.CharField(
        max_length=11,
        choices=State.choices,
        default=State.WAITING,
        db_index=True,
        help_text="Whether this site still tries to deliver the message (waiting) or has given up (undelivered).",
    )
    ended_at = models.DateTimeField(
        "given up at",
        null=True,
        blank=True,
        editable=False,
        help_text="When this site gave up delivering the message.",
    )

    class Meta:
        verbose_name = "outgoing message"
        verbose_name_plural = "outgoing messages"
        constraints = [models.UniqueConstraint(fields=["peer", "key"], name="outgoing_once")]

    def __str__(self) -> str:
        return f"{self.behavior} for {self.peer}"


class Invitation(Recorded, Credential):
    """An invitation to join this site: one site or computer can use it, until it expires or is withdrawn.

    Its link contains a private key, of which only the DID is stored here. A token lets this DID, and nobody else, call
    the behavior that accepts the invitation.
    """

    not_recorded = ("granted",)

    did = models.CharField(
        "DID",
        max_length=160,
        unique=True,
        editable=False,
        help_text="The DID of the key in the invitation link.",
    )
    note = models.CharField(
        max_length=100, blank=True, help_text="For which site or person the invitation is meant."
    )
    admits_host = models.BooleanField(
        default=False,
        db_default=False,
        editable=False,
        help_text="Whether the invited machine becomes a host of this site, and so gets the site's keys.",
    )
    admits_guest = models.BooleanField(
        default=False,
        db_default=False,
        editable=False,
        help_text="Whether a computer without a site can use the invitation, and gets a guest account.",
    )
    account = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="computer_invitations",
        editable=False,
        help_text="The existing account to which the invitation adds a computer, if any.",
    )
    is_shared = models.BooleanField(
        "shared pool",
        default=False,
        db_default=False,
        editable=False,
        help_text="Whether the joining site becomes a member of a shared pool.",
    )
    pool = models.CharField(
        max_length=160,
        blank=True,
        default="",
        db_default="",
        editable=False,
        help_text="The DID of that shared pool. Empty if the invitation founds a pool, or belongs to none.",
    )
    offers = models.JSONField(
        "rights offered",
        default=list,
        help_text="The paths of the behaviors (operations) that the joining site may call on this site.",
    )
    asks = models.JSONField(
        "rights requested",
        default=list,
        help_text="The paths of the behaviors (operations) that this site may call on the joining site.",
    )
    created_by = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="invitations",
        help_text="The person who created the invitation.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the invitation was created."
    )
    expires_at = models.DateTimeField(db_index=True, help_text="When the invitation link stops working.")
    member_until = models.DateTimeField(
        "rights end at", help_text="When the rights that the invitation grants expire."
    )
    used_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When a site joined with the invitation. Empty while the invitation is unused.",
    )
    used_by = models.CharField(
        max_length=160, blank=True, editable=False, help_text="The DID of the site or account that joined."
    )
    granted = models.JSONField(
        "granted token",
        null=True,
        blank=True,
        editable=False,
        help_text="The UCAN token that the joining site received.",
    )
    ended_at = models.DateTimeField(
        "withdrawn at", null=True, blank=True, editable=False, help_text="When the invitation was withdrawn."
    )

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

    id = models.PositiveSmallIntegerField(
        "ID",
        primary_key=True,
        default=1,
        editable=False,
        help_text="Always 1, because a site has one libp2p host.",
    )
    holder = models.CharField(
        max_length=300,
        blank=True,
        editable=False,
        help_text="The machine and the home folder of the process that runs the libp2p host.",
    )
    pid = models.IntegerField(
        "process ID", default=0, editable=False, help_text="The ID of the process that runs the libp2p host."
    )
    beat_at = models.DateTimeField(
        "last heartbeat at",
        null=True,
        blank=True,
        editable=False,
        help_text="When the process last reported to be alive.",
    )
    since = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When the current process took over the libp2p host."
    )
    state = models.CharField(
        max_length=6,
        choices=State.choices,
        default=State.DOWN,
        editable=False,
        help_text="Whether the libp2p host is down, is up, or has failed.",
    )
    detail = models.CharField(
        max_length=500, blank=True, editable=False, help_text="Why the libp2p host is not up."
    )
    addresses = models.JSONField(
        default=list, blank=True, editable=False, help_text="The addresses on which the libp2p host listens."
    )

    class Meta:
        verbose_name = "libp2p host"

    def __str__(self) -> str:
        return f"libp2p host ({self.state})"
