"""The tables of identities, tokens, anchors and the audit log. The `rules` folders decide what they allow."""

from __future__ import annotations

from django.conf import settings
from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.people.models import (
    JoinRequest,
    Membership,
    Organisation,
    Role,
    RoleHolding,
    Team,
    TeamMembership,
)

__all__ = [
    "Anchor",
    "AuditEntry",
    "AuditSeal",
    "Context",
    "Identity",
    "JoinRequest",
    "Membership",
    "Organisation",
    "Role",
    "RoleHolding",
    "Team",
    "TeamMembership",
    "Token",
]


class Identity(models.Model):
    """A DID that this site knows. Owners, invokers and nodes are identities; a web user has exactly one."""

    class Kind(models.TextChoices):
        """Whether the DID belongs to a node, a person or another site."""

        NODE = "node"
        USER = "user"
        PEER = "peer"

    did = models.CharField(max_length=160, unique=True, help_text="did:key of the public key.")
    kind = models.CharField(max_length=8, choices=Kind.choices)
    name = models.CharField(max_length=150, help_text="The name that people see in place of the DID.")
    user = models.OneToOneField(
        settings.AUTH_USER_MODEL, null=True, blank=True, on_delete=models.PROTECT, related_name="identity"
    )
    sealed_key = models.BinaryField(
        null=True, blank=True, editable=False, help_text="Private key, encrypted under the site's key."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        verbose_name_plural = "identities"

    def __str__(self) -> str:
        return self.name or self.did

    @property
    def is_disabled(self) -> bool:
        """Whether the identity belongs to a disabled account."""
        return self.user is not None and not self.user.is_active


class Anchor(Recorded):
    """One entry of a capability context: a root DID, a require, provide or revoke token, or a blocked DID."""

    class Kind(models.TextChoices):
        """The list that the entry belongs to. `ended` removes all of a DID's rights on this site."""

        ROOT = "root"
        REQUIRE = "require"
        PROVIDE = "provide"
        REVOKE = "revoke"
        ENDED = "ended"

    # Rows from a bulk_create that ignores conflicts have no primary key yet.
    recorded_key = "key"

    context = models.CharField(max_length=64, default="dms", help_text="Name of the capability context.")
    kind = models.CharField(max_length=8, choices=Kind.choices)
    key = models.CharField(
        max_length=255, help_text="DID of a root or of whom was ended; issuer#subject#nonce of a token."
    )
    token = models.JSONField(null=True, blank=True, help_text="The token; empty for a DID.")
    given_by = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The person whose own right this rests on. It ends when their right ends.",
    )
    expires_at = models.DateTimeField(null=True, blank=True)
    brought_by = models.CharField(
        max_length=160,
        blank=True,
        default="",
        editable=False,
        help_text="The sender of a revocation whose issuer was not known here.",
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["context", "kind", "key"], name="anchor_once_per_context")
        ]
        indexes = [
            # Every decision asks whether anchors were added or deleted (`capabilities.selectors.STAMP`).
            models.Index(fields=["created_at"], name="anchor_newest"),
            models.Index(fields=["brought_by"], condition=~models.Q(brought_by=""), name="anchor_brought"),
        ]

    def __str__(self) -> str:
        return f"{self.context} {self.kind} {self.key}"


class Context(Recorded):
    """A named set of anchors for one key. The node's own context (`dms`) has no row."""

    recorded_key = "name"

    name = models.CharField(max_length=64, unique=True)
    did = models.CharField(max_length=160, help_text="Whose context it is.")
    key_name = models.CharField(max_length=64, help_text="Its key in the keystore.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    def __str__(self) -> str:
        return self.name


class Token(Recorded):
    """A token issued on this site: by the site itself, by one of its users, or by the key of another context."""

    not_recorded = ("nonce", "document", "former_holding", "warned_at")

    owner = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="tokens")
    issuer = models.CharField(max_length=160)
    subject = models.CharField(max_length=160, db_index=True)
    action = models.CharField(max_length=12)
    capabilities = models.JSONField(default=list, help_text="Capability paths.")
    topics = models.JSONField(default=list, blank=True)
    nonce = models.CharField(max_length=32)
    document = models.JSONField(help_text="The signed token as it goes over the wire.")
    parent = models.ForeignKey(
        "self",
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="children",
        help_text="The token issued here that it rests on.",
    )
    former_holding = models.ForeignKey(
        RoleHolding,
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="former_tokens",
        db_column="former_of_id",
        help_text="Whose role it was for until another token replaced it.",
    )
    context = models.CharField(
        max_length=64,
        blank=True,
        default="",
        editable=False,
        help_text="Whose key granted it for use elsewhere; empty: it counts here, and its holder need not bring it.",
    )
    audience = models.CharField(
        max_length=160, blank=True, default="", editable=False, help_text="Where alone it may be used."
    )
    expires_at = models.DateTimeField(db_index=True)
    revoked_at = models.DateTimeField(null=True, blank=True)
    warned_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When it was told that it ends soon."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        verbose_name_plural = "UCAN tokens"
        constraints = [models.UniqueConstraint(fields=["issuer", "subject", "nonce"], name="token_key_once")]

    def __str__(self) -> str:
        return f"{self.action} {', '.join(self.capabilities)} for {self.subject}"


class AuditEntry(models.Model):
    """An invocation that changed something or was refused, with its invoker, source and outcome."""

    class Outcome(models.TextChoices):
        """How the invocation ended."""

        ALLOWED = "allowed"
        REFUSED = "refused"
        FAILED = "failed"

    at = models.DateTimeField(default=timezone.now, db_index=True, editable=False)
    actor = models.CharField(max_length=160, db_index=True, help_text="DID of the invoker.")
    path = models.CharField(max_length=255, db_index=True, help_text="Behavior.")
    outcome = models.CharField(max_length=8, choices=Outcome.choices)
    reason = models.TextField(blank=True)
    source = models.CharField(max_length=16, help_text="web, rest, cli, admin or peer.")
    remote_addr = models.CharField(max_length=64, blank=True)
    request = models.JSONField(default=dict, blank=True, help_text="The request, secrets removed.")
    token_chain = models.JSONField(default=list, blank=True, help_text="Keys of the tokens it rested on.")
    changes = models.JSONField(
        default=list, blank=True, help_text="Each row that it changed: before and after, secrets left out."
    )
    seal = models.PositiveIntegerField(
        null=True, editable=False, help_text="Number of the seal that holds it; empty for a second."
    )

    class Meta:
        verbose_name_plural = "audit entries"
        ordering = ["-id"]
        indexes = [
            models.Index(fields=["seal", "id"], name="audit_of_seal"),
            models.Index(fields=["id"], condition=models.Q(seal=None), name="audit_unsealed"),
        ]

    def __str__(self) -> str:
        return f"{self.path} {self.outcome}"


class AuditSeal(models.Model):
    """A signed batch of audit entries that names the previous seal (see `capabilities.audit.rules`)."""

    number = models.PositiveIntegerField(primary_key=True)
    previous = models.CharField(max_length=64, blank=True, help_text="Digest of the seal before it.")
    digest = models.CharField(max_length=64)
    signature = models.CharField(
        max_length=160, help_text="The signature of the node over the digest, in hex."
    )
    leaves = models.BinaryField(help_text="Id and digest of each entry.")
    entries = models.PositiveIntegerField(help_text="How many entries it holds.")
    last_at = models.DateTimeField(help_text="The latest of its entries.")
    sealed_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        ordering = ["-number"]

    def __str__(self) -> str:
        return f"seal {self.number}"
