"""The tables of identities, tokens, anchors and the audit log. The `rules` folders decide what they allow."""

from django.conf import settings
from django.db import models
from django.utils import timezone

from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.audit.recorder import Recorded
from capabilities.choice_field import OpenChoiceField
from capabilities.people.models import (
    JoinRequest,
    Membership,
    Organisation,
    Role,
    RoleHolding,
    Team,
    TeamMembership,
)
from capabilities.token.rules.token_format import ACTIONS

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
        """Whether the DID belongs to a node, one of the site's own people, another site or a guest account."""

        NODE = "node"
        USER = "user"
        PEER = "peer"
        GUEST = "guest"

    # For queries; `is_guest` asks a row.
    GUEST_KINDS = (Kind.PEER, Kind.GUEST)

    did = models.CharField(
        "DID",
        max_length=160,
        unique=True,
        help_text="The decentralized identifier (did:key) that is derived from the identity's public key.",
    )
    kind = models.CharField(
        max_length=8,
        choices=Kind.choices,
        help_text="Whether the identity belongs to a node, a person of this site, another site or a guest account.",
    )
    name = models.CharField(max_length=150, help_text="The name that people see in place of the DID.")
    user = models.OneToOneField(
        settings.AUTH_USER_MODEL,
        null=True,
        blank=True,
        on_delete=models.PROTECT,
        related_name="identity",
        verbose_name="account",
        help_text="The account that logs in as this identity. Empty for nodes and other sites.",
    )
    sealed_key = models.BinaryField(
        "encrypted private key",
        null=True,
        blank=True,
        editable=False,
        help_text="The private key, encrypted with the site's key. Empty if this site does not store the key.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When this site first stored the identity."
    )

    class Meta:
        verbose_name_plural = "identities"

    def __str__(self) -> str:
        return self.name or self.did

    @property
    def is_guest(self) -> bool:
        """Whether this site only lends machines to the identity, and so confines its work."""
        return self.kind in self.GUEST_KINDS

    @property
    def is_guest_account(self) -> bool:
        """Whether the identity is a guest who has an account here, and no site of their own."""
        return self.kind == self.Kind.GUEST

    @property
    def is_disabled(self) -> bool:
        """Whether the identity belongs to a disabled account."""
        return self.user is not None and not self.user.is_active


class Anchor(Recorded):
    """A trust anchor of a capability context: a root DID, a require, provide or revoke token, or a blocked DID."""

    class Kind(models.TextChoices):
        """The list that the entry belongs to. The last three concern other sites, and hold no token."""

        ROOT = "root"
        REQUIRE = "require"
        PROVIDE = "provide"
        REVOKE = "revoke"
        ENDED = "ended"
        REMOVED = "removed"
        ADMITTED = "admitted"

    # Rows from a bulk_create that ignores conflicts have no primary key yet.
    recorded_key = "key"

    context = models.CharField(
        max_length=64,
        default="dms",
        help_text="The name of the capability context to which the anchor belongs. The site's own context is dms.",
    )
    kind = models.CharField(
        max_length=8,
        choices=Kind.choices,
        help_text=(
            "root: a fully trusted DID. require: a token whose subject is trusted. provide: a token that is "
            "shown to others. revoke: a revocation. ended: a DID that has lost all rights here. removed: a former "
            "member of a shared pool. admitted: a site that may use the agreement of another."
        ),
    )
    key = models.CharField(
        max_length=255,
        help_text="The DID that the anchor names; for a token, ISSUER#SUBJECT#NONCE; for admitted, GUEST#PARTNER.",
    )
    scope = models.CharField(
        max_length=4,
        blank=True,
        default="",
        db_default="",
        choices=[(AnchorScope.PAIR.value, "two sites"), (AnchorScope.POOL.value, "shared pool")],
        help_text=(
            "The sites that a require or provide anchor concerns: the two of an agreement, or the members of a shared "
            "pool. Empty for an anchor that reaches every delegate of the token's subject."
        ),
    )
    token = models.JSONField(
        null=True, blank=True, help_text="The signed UCAN token. Empty for an anchor that only names a DID."
    )
    given_by = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="+",
        verbose_name="added by",
        help_text=(
            "The person who added the anchor. The anchor is removed when that person loses the rights "
            "concerned."
        ),
    )
    expires_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the anchor's token expires. Empty for an anchor without an expiry.",
    )
    brought_by = models.CharField(
        "sent by",
        max_length=160,
        blank=True,
        default="",
        editable=False,
        help_text="For a revocation whose issuer this site did not know: the DID of the sender.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the anchor was added."
    )

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["context", "kind", "key"], name="anchor_once_per_context")
        ]
        indexes = [
            # Every decision asks whether anchors were added or deleted (`capabilities.selectors.STAMP`).
            models.Index(fields=["created_at"], name="anchor_newest"),
            models.Index(fields=["brought_by"], condition=~models.Q(brought_by=""), name="anchor_brought"),
            models.Index(fields=["scope"], name="anchor_scope"),
        ]

    def __str__(self) -> str:
        return f"{self.context} {self.kind} {self.key}"


class Context(Recorded):
    """A named set of anchors for one key. The node's own context (`dms`) has no row."""

    recorded_key = "name"

    name = models.CharField(
        max_length=64, unique=True, help_text="The name by which commands refer to the capability context."
    )
    did = models.CharField(
        "DID", max_length=160, help_text="The DID of the key to which the context belongs."
    )
    key_name = models.CharField(max_length=64, help_text="The name of the context's key in the keystore.")
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the context was created."
    )

    def __str__(self) -> str:
        return self.name


class Credential(models.Model):
    """Something that lets its holder in, and ends when the API token that has created it is revoked."""

    made_with = models.CharField(
        "created with token",
        max_length=64,
        blank=True,
        default="",
        editable=False,
        help_text="The key of the API token that has created the credential, if any. Both are revoked together.",
    )

    class Meta:
        abstract = True


class Token(Recorded, Credential):
    """A UCAN token issued on this site: by the site, by one of its users, or by the key of another context."""

    not_recorded = ("nonce", "document", "former_holding", "warned_at")

    owner = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="tokens",
        verbose_name="holder",
        help_text="The identity of the subject, who received the token.",
    )
    issuer = models.CharField(max_length=160, help_text="The DID of the key that signed the token.")
    subject = models.CharField(
        max_length=160,
        db_index=True,
        help_text="The DID of the person, node or site to whom the token gives rights.",
    )
    action = OpenChoiceField(
        max_length=12,
        choices=[(action, action) for action in sorted(ACTIONS)],
        help_text="Whether the subject may invoke the capabilities, delegate them to others, or broadcast.",
    )
    capabilities = models.JSONField(
        default=list,
        help_text=(
            "The capability paths that the token grants, such as /dms/node/deployment. A path includes all "
            "paths below."
        ),
    )
    topics = models.JSONField(
        default=list, blank=True, help_text="The topics on which the subject may broadcast."
    )
    nonce = models.CharField(
        max_length=32, help_text="A random value that distinguishes tokens with the same issuer and subject."
    )
    document = models.JSONField(
        "signed token", help_text="The complete signed token, as sent to other sites."
    )
    parent = models.ForeignKey(
        "self",
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="children",
        verbose_name="parent token",
        help_text="The token from which this token was delegated, if this site issued that one, too.",
    )
    former_holding = models.ForeignKey(
        RoleHolding,
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="former_tokens",
        db_column="former_of_id",
        verbose_name="former role assignment",
        help_text="The role assignment that used this token until a newer token took over.",
    )
    context = models.CharField(
        max_length=64,
        blank=True,
        default="",
        editable=False,
        help_text=(
            "The capability context whose key signed the token for use on other sites. Empty for a token "
            "that is valid on this site without being presented."
        ),
    )
    audience = models.CharField(
        max_length=160,
        blank=True,
        default="",
        editable=False,
        help_text="The DID of the only recipient that accepts the token. Empty: no such restriction.",
    )
    expires_at = models.DateTimeField(db_index=True, help_text="When the token stops being valid.")
    revoked_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the token was revoked. Empty if the token has not been revoked.",
    )
    warned_at = models.DateTimeField(
        "expiry warning at",
        null=True,
        blank=True,
        editable=False,
        help_text="When the site warned that the token expires soon. Empty before the warning.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the token was issued."
    )

    class Meta:
        verbose_name_plural = "UCAN tokens"
        constraints = [models.UniqueConstraint(fields=["issuer", "subject", "nonce"], name="token_key_once")]

    def __str__(self) -> str:
        return f"{self.action} {', '.join(self.capabilities)} for {self.subject}"


class AuditEntry(models.Model):
    """A call that changed something or was refused, with the caller, the source and the outcome."""

    class Outcome(models.TextChoices):
        """How the invocation ended."""

        ALLOWED = "allowed"
        REFUSED = "refused"
        FAILED = "failed"

    at = models.DateTimeField(
        "time", default=timezone.now, db_index=True, editable=False, help_text="When the call was made."
    )
    actor = models.CharField(
        max_length=160, db_index=True, help_text="The DID of the person, node or site that made the call."
    )
    path = models.CharField(
        "behavior",
        max_length=255,
        db_index=True,
        help_text="The path of the behavior (operation) that was called, such as /dms/node/deployment/new.",
    )
    outcome = models.CharField(
        max_length=8,
        choices=Outcome.choices,
        help_text="Whether the call succeeded, was refused, or failed with an error.",
    )
    reason = models.TextField(blank=True, help_text="Why the call was refused or failed.")
    source = models.CharField(
        max_length=16,
        help_text="The interface through which the call came, such as web, rest, cli, admin or peer.",
    )
    remote_addr = models.CharField(
        "remote address", max_length=64, blank=True, help_text="The network address of the caller, if known."
    )
    request = models.JSONField(
        default=dict, blank=True, help_text="The parameters of the call, with secrets removed."
    )
    token_chain = models.JSONField(
        default=list, blank=True, help_text="The keys of the UCAN tokens that authorized the call."
    )
    changes = models.JSONField(
        default=list,
        blank=True,
        help_text="The database rows that the call changed, with the values before and after. Secrets are left out.",
    )
    seal = models.PositiveIntegerField(
        null=True,
        editable=False,
        help_text="The number of the audit seal that signs this entry. Empty until the next seal is written.",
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
    """A signed batch of audit entries, chained to the previous seal (see `capabilities.audit.rules`)."""

    number = models.PositiveIntegerField(
        primary_key=True, help_text="The position of the seal in the chain of seals."
    )
    previous = models.CharField(
        "previous digest",
        max_length=64,
        blank=True,
        help_text="The digest of the previous seal. Empty for the first seal.",
    )
    digest = models.CharField(
        max_length=64, help_text="The hash over this seal's entries and the previous seal."
    )
    signature = models.CharField(
        max_length=160, help_text="The node's signature of the digest, in hexadecimal."
    )
    leaves = models.BinaryField(
        "entry digests", help_text="The ID and the digest of each audit entry in the seal."
    )
    entries = models.PositiveIntegerField(
        "number of entries", help_text="How many audit entries the seal covers."
    )
    last_at = models.DateTimeField(
        "newest entry at", help_text="The time of the newest audit entry in the seal."
    )
    sealed_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the seal was signed."
    )

    class Meta:
        ordering = ["-number"]

    def __str__(self) -> str:
        return f"seal {self.number}"
