"""The usual verbs of REST resources, as adapters to behaviors.

A view names the behavior of each verb. The address supplies the members that name the row, and the body the others,
under their names in Python. The behavior checks the capability and writes the audit log.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from typing import Annotated, Any, ClassVar

from django.http import Http404
from pydantic import Field, create_model
from rest_framework import serializers, viewsets
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import detect_request_source, get_caller_address, get_caller_identity
from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from node.actors.dispatch import audit_invocation, get_behavior
from node.actors.impact import Impact
from node.actors.invocation import can_invoke, invoke
from node.actors.rules.headers import (
    ASK,
    CONFIRM_HEADER,
    KEY_HEADER,
    IdempotencyKey,
    build_warning_headers,
    parse_idempotency_key,
)
from node.actors.rules.message import Message
from node.actors.rules.parsing import parse_request
from node.pages.api_forms import ApiForm, build_api_url
from node.pages.rest_fields import select_fields

RequestFields = Mapping[str, Any]
# DRF's routers know these by name; each has a method and a title. Any other verb is `POST <row>/<name>/`.
STANDARD_ACTIONS = {
    "create": ("POST", "Create"),
    "update": ("PUT", "Replace"),
    "partial_update": ("PATCH", "Change"),
    "destroy": ("DELETE", "Delete"),
}


def read_json_body(request: Request) -> dict[str, Any]:
    """Return the request's JSON object, empty if there is no body; raise Refusal for any other JSON value."""
    data = request.data
    if not data and not isinstance(data, list):
        return {}
    if not isinstance(data, dict):
        raise Refusal("invalid_request", "the body must be a JSON object", hint="send {...}")
    return dict(data)


def read_impact(request: Request) -> Impact:
    """Return the collector for the warnings of a request. Raise Refusal for a mistyped wish to be asked first."""
    header = request.headers.get(CONFIRM_HEADER)
    if header not in (None, ASK):
        raise Refusal("invalid_request", f"the header {CONFIRM_HEADER} takes only the value {ASK}")
    return Impact(ask_first=header == ASK)


def read_idempotency_key(request: Request, step: int = 0) -> IdempotencyKey | None:
    """Return the request's key for the behavior number `step` that it invokes. Raise Refusal for a malformed one."""
    header = request.headers.get(KEY_HEADER)
    if header is None:
        return None
    content = (request.method, request.path.rstrip("/"), request.query_params.dict(), request.data)
    return IdempotencyKey(parse_idempotency_key(header), content, step)


def invoke_as_rest_caller(
    request: Request,
    path: str,
    payload: RequestFields,
    impact: Impact | None = None,
    *,
    key: IdempotencyKey | None = None,
) -> Message:
    """Invoke a behavior as the caller of a REST request."""
    return invoke(
        identity=get_caller_identity(request),
        path=path,
        payload=payload,
        source=detect_request_source(request),
        remote_addr=get_caller_address(request),
        impact=impact,
        idempotency_key=key,
    )


@dataclass(frozen=True, slots=True)
class BehaviorAction:
    """The behavior of a verb.

    One that chooses among behaviors (`BehaviorViewSet.list_behavior_calls`) has `others` and a `body` of its own.
    """

    path: str
    others: tuple[str, ...] = ()
    body: type[Message] | None = None

    @property
    def paths(self) -> tuple[str, ...]:
        """All behaviors that the verb may invoke."""
        return (self.path, *self.others)

    @property
    def doc(self) -> str:
        """The effect of the verb, in the words of its behavior or of its own body."""
        return (self.body.__doc__ if self.others and self.body else None) or get_behavior(self.path).doc

    def is_allowed(self, request: Request) -> bool:
        """Say whether the caller holds the capability of one of the behaviors."""
        return any(can_invoke(get_caller_identity(request), path) for path in self.paths)


class BehaviorViewSet(viewsets.GenericViewSet[Any]):
    """A resource with a handler for each of its `verbs`. `addressed` are the members that name a row."""

    verbs: ClassVar[Mapping[str, BehaviorAction]] = {}
    addressed: ClassVar[tuple[str, ...]] = ()

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in cls.verbs.keys() - vars(cls).keys():
            setattr(cls, name, _build_handler(name))

    @classmethod
    def body(cls, name: str) -> type[Message]:
        """Return the members that the caller of a verb gives."""
        behavior_action = cls.verbs[name]
        return behavior_action.body or _build_body_model(
            get_behavior(behavior_action.path).request, () if name == "create" else cls.addressed
        )

    @property
    def key(self) -> str:
        """The part of the address that names the row."""
        return str(self.kwargs[self.lookup_url_kwarg or self.lookup_field])

    def get_serializer(self, *args: Any, **kwargs: Any) -> serializers.BaseSerializer[Any]:
        """Return the serializer. A `GET` of one row may choose its fields with `?fields=`."""
        serializer = super().get_serializer(*args, **kwargs)
        is_reading_row = self.action == "retrieve" and self.request.method == "GET"
        names = self.request.query_params.get("fields") if args and is_reading_row else None
        if names and isinstance(serializer, serializers.Serializer):
            select_fields(serializer, names)
        return serializer

    def row(self) -> RequestFields:
        """Return the members that name the row of the address."""
        return {self.addressed[0]: self.key}

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[object, bool]:
        """Return the key of the row that `create` has written, and whether the row is new."""
        raise NotImplementedError

    def list_behavior_calls(self, fields: RequestFields) -> Iterable[tuple[str, RequestFields]]:
        """Return the behaviors that the request needs, each with its members."""
        return [(self.verbs[self.action].path, fields)]

    def list_api_forms(self, request: Request) -> Iterator[ApiForm]:
        """Yield the verbs of this address and the actions of its row, as far as the caller holds their capabilities."""
        here = set(self.action_map.values())
        for name, behavior_action in self.verbs.items():
            below = "retrieve" in here and name not in STANDARD_ACTIONS
            if (below or name in here) and behavior_action.is_allowed(request):
                method, title = STANDARD_ACTIONS.get(name, ("POST", name.capitalize()))
                address = build_api_url(request, f"{self.basename}-{name}", self.key) if below else ""
                yield ApiForm(title, method, behavior_action.doc, self.body(name), address)

    def perform(self, request: Request) -> Response:
        """Invoke the behaviors of the request's verb, and answer with the row."""
        impact = read_impact(request)
        response = self._invoke_behaviors(request, impact)
        for name, value in build_warning_headers(impact.warnings).items():
            response.headers[name] = value
        return response

    def _invoke_behaviors(self, request: Request, impact: Impact) -> Response:
        fields = self._parse_fields(request)
        row = self.row() if self.detail else {}
        result: dict[str, Any] = {}
        # A PATCH without members changes nothing, whatever defaults the behavior has.
        for step, (path, call_fields) in enumerate(
            self.list_behavior_calls(fields) if fields or self.action != "partial_update" else ()
        ):
            names = {
                name: field.alias or name for name, field in get_behavior(path).request.model_fields.items()
            }
            payload = {names[name]: value for name, value in {**call_fields, **row}.items() if name in names}
            result |= invoke_as_rest_caller(
                request, path, payload, impact, key=read_idempotency_key(request, step)
            ).model_dump(mode="json", exclude_none=True)
        if self.action == "destroy":
            return Response(status=HTTPStatus.NO_CONTENT)
        if self.detail:
            return self._build_row_response(request, result, HTTPStatus.OK)
        key, new = self.identify_created_row(fields, result)
        self.kwargs[self.lookup_url_kwarg or self.lookup_field] = str(key)
        response = self._build_row_response(request, result, HTTPStatus.CREATED if new else HTTPStatus.OK)
        response.headers["Location"] = build_api_url(request, f"{self.basename}-detail", key)
        return response

    def _parse_fields(self, request: Request) -> RequestFields:
        """Return the members of the body; a DELETE has them in its query. Raise Refusal as the behavior would."""
        behavior_action, kind = self.verbs[self.action], self.body(self.action)
        if self.action == "destroy":
            submitted = {
                name: text for name, text in request.query_params.items() if name in kind.model_fields
            }
        else:
            submitted = read_json_body(request)
        recognized = {name: value for name, value in submitted.items() if name in kind.model_fields}
        if not behavior_action.is_allowed(request):
            # The dispatcher refuses and records it, before anything tells whether the row exists.
            invoke_as_rest_caller(request, behavior_action.path, recognized | self.kwargs)
        try:
            return parse_request(kind, submitted, behavior_action.path).model_dump(
                mode="json", exclude_unset=True
            )
        except Refusal as refusal:
            audit_invocation(
                get_caller_identity(request).did,
                behavior_action.path,
                AuditEntry.Outcome.REFUSED,
                None,
                source=detect_request_source(request),
                remote_addr=get_caller_address(request),
                reason=f"{refusal.code}: {refusal.detail}",
                payload=recognized | self.kwargs,
            )
            raise

    def _build_row_response(self, request: Request, result: RequestFields, status: int) -> Response:
        """Return the row with the behavior's `result`; nothing for a caller who may change it but not read it."""
        self.action = "retrieve"
        try:
            self.check_permissions(request)
            data = self.get_serializer(self.get_object()).data
        except Refusal, Http404:
            return Response(status=HTTPStatus.NO_CONTENT)
        return Response({**data, "result": result}, status=status)


def _build_handler(name: str) -> Callable[..., Response]:
    def handler(self: BehaviorViewSet, request: Request, **kwargs: str) -> Response:
        return self.perform(request)

    handler.__name__ = name
    return handler if name in STANDARD_ACTIONS else action(detail=True, methods=["post"])(handler)


@cache
def _build_body_model(request: type[Message], without: tuple[str, ...]) -> type[Message]:
    """Return a behavior's request without some members, and without the names that the others have on the wire."""
    fields: dict[str, Any] = {}
    for name, field in request.model_fields.items():
        if name not in without:
            parts = field.asdict()
            kept = {key: value for key, value in parts["attributes"].items() if "alias" not in key}
            declared: Any = (parts["annotation"], *parts["metadata"], Field(**kept))
            fields[name] = Annotated[declared]
    return create_model(f"{request.__name__.removesuffix('Request')}Body", __base__=Message, **fields)
