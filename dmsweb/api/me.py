"""REST views about the caller: identity, API tokens, granted capabilities and audit log."""

from typing import Any, ClassVar, NotRequired, TypedDict

from django.db.models import QuerySet
from django_filters import CharFilter, FilterSet
from drf_spectacular.utils import extend_schema
from rest_framework import mixins, serializers, viewsets
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from capabilities.audit.recorder import ChangedRow
from capabilities.audit.selectors import (
    COLUMNS,
    build_command_filter,
    build_mention_filter,
    build_path_filter,
    load_names_by_did,
)
from capabilities.caller import get_caller_identity
from capabilities.models import AuditEntry, Token
from capabilities.rules.version import get_release_version
from capabilities.selectors import list_held_tokens, list_visible_audit_entries, list_visible_tokens
from capabilities.services import authorize, is_root
from deployments.exec.services import EXEC
from dmsweb.accounts.models import ApiToken
from dmsweb.accounts.roles import get_role_name, load_role_lapse
from dmsweb.accounts.token.behaviors import TokenNewRequest
from dmsweb.accounts.token.services import list_valid_api_tokens
from dmsweb.api.lists import TimeFilter
from node.actors.rules.shapes import build_annotation_schema
from node.pages.rest_actions import (
    BehaviorAction,
    BehaviorViewSet,
    RequestFields,
    invoke_as_rest_caller,
    read_idempotency_key,
    read_json_body,
)
from node.pages.rest_fields import OpenChoicesSerializer

NEW = "/dms/token/new"


class Caller(TypedDict):
    """The caller, with the paths of the capabilities that they hold."""

    name: str
    did: str
    role: str
    role_lapse: NotRequired[str]  # since release 0.6
    root: bool
    guest: NotRequired[bool]  # since release 0.8
    capabilities: list[str]
    release: NotRequired[str]  # since release 0.6


class MeView(APIView):
    """The identity of the caller."""

    capability: ClassVar = ""

    @extend_schema(operation_id="me", responses={200: build_annotation_schema(Caller)})
    def get(self, request: Request) -> Response:
        """Return the caller's name, DID, role and capabilities, and the site's release."""
        identity = get_caller_identity(request)
        root = is_root(identity)
        held = {path for token in list_held_tokens(identity.did) for path in token.capabilities}
        caller: Caller = {
            "name": request.user.get_username(),
            "did": identity.did,
            "role": get_role_name(identity),
            "role_lapse": load_role_lapse(identity),
            "root": root,
            "guest": identity.is_guest_account,
            "capabilities": ["/"] if root else sorted(held),
            "release": get_release_version(),
        }
        return Response(caller)


class ApiTokenSerializer(serializers.ModelSerializer[ApiToken]):
    """An API token without its text, which only the response to its creation shows."""

    shapes: ClassVar = {"capabilities": list[str]}

    class Meta:
        model = ApiToken
        fields = ("token_key", "name", "created", "expiry", "capabilities", "deployment")
        read_only_fields = ("token_key", "created", "expiry")


class TokenMadeSerializer(serializers.Serializer[None]):
    """A new API token. Only this response has its text."""

    token = serializers.CharField()
    token_key = serializers.CharField()
    name = serializers.CharField(allow_blank=True)
    expiry = serializers.DateTimeField(allow_null=True)


class ApiTokenViewSet(BehaviorViewSet, mixins.ListModelMixin):
    """The caller's own API tokens."""

    capability: ClassVar = "/dms/token/list"
    verbs: ClassVar = {
        "create": BehaviorAction(NEW, body=TokenNewRequest),
        "destroy": BehaviorAction("/dms/token/revoke"),
    }
    addressed = ("key", "user")
    serializer_class = ApiTokenSerializer
    lookup_field = "token_key"
    lookup_value_regex = "[0-9a-f]+"
    ordering_fields: ClassVar = ["created", "expiry", "name"]
    search_fields: ClassVar = ["name"]
    queryset = ApiToken.objects.none()

    def get_queryset(self) -> QuerySet[ApiToken]:
        """Return the caller's tokens, newest first."""
        return list_valid_api_tokens(self.request.user)  # type: ignore[arg-type]

    def row(self) -> RequestFields:
        """Name one of the caller's own tokens."""
        return {"key": self.get_object().token_key}

    @extend_schema(responses={201: TokenMadeSerializer})
    def create(self, request: Request) -> Response:
        """Create a token. The member `token` has its text, which is not stored."""
        created = invoke_as_rest_caller(
            request, NEW, read_json_body(request), key=read_idempotency_key(request)
        ).wire()
        body = {"token": created["Token"], "token_key": created["Key"], "name": created["Name"]}
        return Response(body | {"expiry": created.get("ExpiresAt")}, status=201)


class GrantSerializer(OpenChoicesSerializer[Token]):
    """A capability token that this site has issued."""

    owner = serializers.CharField(source="owner.name", read_only=True)

    shapes: ClassVar = {"capabilities": list[str], "topics": list[str]}

    class Meta:
        model = Token
        fields = (
            "id",
            "owner",
            "issuer",
            "subject",
            "action",
            "capabilities",
            "topics",
            "expires_at",
            "revoked_at",
            "created_at",
        )


class GrantViewSet(viewsets.ReadOnlyModelViewSet[Token]):
    """Capability tokens. Roots of the node see all tokens, other callers their own."""

    capability: ClassVar = "/dms/me"
    serializer_class = GrantSerializer
    queryset = Token.objects.none()
    filterset_fields: ClassVar = ["action", "subject", "issuer"]
    ordering_fields: ClassVar = ["created_at", "expires_at"]
    search_fields: ClassVar = ["subject", "owner__name"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Token]:
        """Return the rows that the caller may see."""
        identity = get_caller_identity(self.request)
        return list_visible_tokens(identity, is_root(identity))


class AuditSerializer(serializers.ModelSerializer[AuditEntry]):
    """One invocation. `actor_name` is the invoker's present name, empty if no account has that DID."""

    actor_name = serializers.SerializerMethodField()
    _names: dict[str, str] | None = None

    shapes: ClassVar = {"token_chain": list[str], "changes": list[ChangedRow]}

    class Meta:
        model = AuditEntry
        fields = (*COLUMNS, "actor_name")

    def to_representation(self, instance: AuditEntry) -> dict[str, Any]:
        """Leave out the arguments of a command, which may hold passwords, for a caller who could not have run it."""
        document = super().to_representation(instance)
        command = instance.request.get("Command")
        if command and not authorize(get_caller_identity(self.context["request"]), instance.path).allowed:
            program = command[:1] if isinstance(command, list) else str(command).partition(" ")[0]
            document["request"] = instance.request | {"Command": program}
        return document

    def get_actor_name(self, row: AuditEntry) -> str:
        """Return the invoker's name. One query gets the names of a whole page."""
        if self._names is None:
            page = self.parent.instance if isinstance(self.parent, serializers.ListSerializer) else None
            self._names = load_names_by_did(entry.actor for entry in page or [row])
        return self._names.get(row.actor, "")


class AuditFilter(FilterSet):  # type: ignore[misc]
    """The filters of `./dms activity`; `actor` means the same as `who`."""

    who = CharFilter("actor", help_text="DID of the invoker.")
    path = CharFilter(method="of_path", help_text="Path of a behavior; includes all paths below it.")
    about = CharFilter(method="of_thing", help_text="Id or name of the object that was requested or changed.")
    since = TimeFilter(
        "at",
        "gte",
        help_text="Start: a time in ISO 8601, a day, or a duration such as 7d for seven days ago.",
    )
    until = TimeFilter("at", "lt", help_text="End, in the same formats; not included.")

    class Meta:
        model = AuditEntry
        fields: ClassVar = ["actor", "outcome", "source"]

    def of_path(self, rows: QuerySet[AuditEntry], name: str, value: str) -> QuerySet[AuditEntry]:
        """Keep the entries of a path and of all paths below it."""
        return rows.filter(build_path_filter(value))

    def of_thing(self, rows: QuerySet[AuditEntry], name: str, value: str) -> QuerySet[AuditEntry]:
        """Keep the entries about an object."""
        if not authorize(get_caller_identity(self.request), EXEC).allowed:
            # A match would confirm a guess at the arguments that `AuditSerializer` hides.
            rows = rows.exclude(build_command_filter(value))
        return rows.filter(build_mention_filter(value))


class AuditViewSet(viewsets.ReadOnlyModelViewSet[AuditEntry]):
    """The audit log. Roots of the node see all entries, other callers their own."""

    capability: ClassVar = "/dms/me"
    serializer_class = AuditSerializer
    queryset = AuditEntry.objects.none()
    filterset_class = AuditFilter
    ordering_fields: ClassVar = ["at", "id"]
    search_fields: ClassVar = ["path", "reason", "actor"]

    def get_queryset(self) -> QuerySet[AuditEntry]:
        """Return the rows that the caller may see."""
        identity = get_caller_identity(self.request)
        return list_visible_audit_entries(identity, is_root(identity))
