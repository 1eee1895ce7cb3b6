"""The usual verbs of REST resources, as adapters to behaviors.

A view names the behavior of each verb. The address supplies the members that name the row, and the body the others,
under their names in Python. The behavior checks the capability and writes the audit log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from typing import Annotated, Any, ClassVar

from django.http import Http404
from pydantic import Field, create_model
from rest_framework import viewsets
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import detect_request_source, get_caller_address, get_caller_identity
from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from node.actors.dispatch import find, record
from node.actors.impact import Impact
from node.actors.invocation import invoke, may
from node.actors.rules.impact import ASK, CONFIRM_HEADER, build_warning_headers
from node.actors.rules.message import Message
from node.actors.rules.parsing import parse
from node.pages.offers import Offer, link

Members = Mapping[str, Any]
# DRF's routers know these by name; each has a method and a title. Any other verb is `POST <row>/<name>/`.
USUAL = {
    "create": ("POST", "Create"),
    "update": ("PUT", "Replace"),
    "partial_update": ("PATCH", "Change"),
    "destroy": ("DELETE", "Delete"),
}


def body_of(request: Request) -> dict[str, Any]:
    """Return the request's JSON object, empty if there is no body; raise Refusal for any other JSON value."""
    data = request.data
    if not data and not isinstance(data, list):
        return {}
    if not isinstance(data, dict):
        raise Refusal("invalid_request", "the body must be a JSON object", hint="send {...}")
    return dict(data)


def read_impact(request: Request) -> Impact:
    """Return the collector for the warnings of a request. Raise Refusal for a mistyped wish to be asked first."""
    wish = request.headers.get(CONFIRM_HEADER)
    if wish not in (None, ASK):
        raise Refusal("invalid_request", f"the header {CONFIRM_HEADER} takes only the value {ASK}")
    return Impact(ask_first=wish == ASK)


def invoked(request: Request, path: str, payload: Members, impact: Impact | None = None) -> Message:
    """Invoke a behavior as the caller of a REST request."""
    return invoke(
        identity=get_caller_identity(request),
        path=path,
        payload=payload,
        source=detect_request_source(request),
        remote_addr=get_caller_address(request),
        impact=impact,
    )


@dataclass(frozen=True, slots=True)
class Verb:
    """The behavior of a verb. One that chooses among behaviors (`Verbs.calls`) has `others` and a `body` of its own."""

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
        return (self.body.__doc__ if self.others and self.body else None) or find(self.path).doc

    def open_to(self, request: Request) -> bool:
        """Say whether the caller holds the capability of one of the behaviors."""
        return any(may(get_caller_identity(request), path) for path in self.paths)


class Verbs(viewsets.GenericViewSet[Any]):
    """A resource with a handler for each of its `verbs`. `addressed` are the members that name a row."""

    verbs: ClassVar[Mapping[str, Verb]] = {}
    addressed: ClassVar[tuple[str, ...]] = ()

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for name in cls.verbs.keys() - vars(cls).keys():
            setattr(cls, name, _handler(name))

    @classmethod
    def body(cls, name: str) -> type[Message]:
        """Return the members that the caller of a verb gives."""
        verb = cls.verbs[name]
        return verb.body or _body(find(verb.path).request, () if name == "create" else cls.addressed)

    @property
    def key(self) -> str:
        """The part of the address that names the row."""
        return str(self.kwargs[self.lookup_url_kwarg or self.lookup_field])

    def row(self) -> Members:
        """Return the members that name the row of the address."""
        return {self.addressed[0]: self.key}

    def made(self, members: Members, result: Members) -> tuple[object, bool]:
        """Return the key of the row that `create` has written, and whether the row is new."""
        raise NotImplementedError

    def calls(self, members: Members) -> Iterable[tuple[str, Members]]:
        """Return the behaviors that the request needs, each with its members."""
        return [(self.verbs[self.action].path, members)]

    def offers(self, request: Request) -> Iterator[Offer]:
        """Yield the verbs of this address and the actions of its row, as far as the caller holds their capabilities."""
        here = set(self.action_map.values())
        for name, verb in self.verbs.items():
            below = "retrieve" in here and name not in USUAL
            if (below or name in here) and verb.open_to(request):
                method, title = USUAL.get(name, ("POST", name.capitalize()))
                address = link(request, f"{self.basename}-{name}", self.key) if below else ""
                yield Offer(title, method, verb.doc, self.body(name), address)

    def perform(self, request: Request) -> Response:
        """Invoke the behaviors of the request's verb, and answer with the row."""
        impact = read_impact(request)
        response = self._invoke_behaviors(request, impact)
        for name, value in build_warning_headers(impact.warnings).items():
            response.headers[name] = value
        return response

    def _invoke_behaviors(self, request: Request, impact: Impact) -> Response:
        members = self._members(request)
        row = self.row() if self.detail else {}
        result: dict[str, Any] = {}
        # A PATCH without members changes nothing, whatever defaults the behavior has.
        for path, given in self.calls(members) if members or self.action != "partial_update" else ():
            names = {name: field.alias or name for name, field in find(path).request.model_fields.items()}
            payload = {names[name]: value for name, value in {**given, **row}.items() if name in names}
            result |= invoked(request, path, payload, impact).model_dump(mode="json", exclude_none=True)
        if self.action == "destroy":
            return Response(status=HTTPStatus.NO_CONTENT)
        if self.detail:
            return self._shown(request, result, HTTPStatus.OK)
        key, new = self.made(members, result)
        self.kwargs[self.lookup_url_kwarg or self.lookup_field] = str(key)
        response = self._shown(request, result, HTTPStatus.CREATED if new else HTTPStatus.OK)
        response.headers["Location"] = link(request, f"{self.basename}-detail", key)
        return response

    def _members(self, request: Request) -> Members:
        """Return the members of the body; a DELETE has them in its query. Raise Refusal as the behavior would."""
        verb, kind = self.verbs[self.action], self.body(self.action)
        if self.action == "destroy":
            given = {name: text for name, text in request.query_params.items() if name in kind.model_fields}
        else:
            given = body_of(request)
        known = {name: value for name, value in given.items() if name in kind.model_fields}
        if not verb.open_to(request):
            # The dispatcher refuses and records it, before anything tells whether the row exists.
            invoked(request, verb.path, known | self.kwargs)
        try:
            return parse(kind, given, verb.path).model_dump(mode="json", exclude_unset=True)
        except Refusal as refusal:
            record(
                get_caller_identity(request).did,
                verb.path,
                AuditEntry.Outcome.REFUSED,
                None,
                source=detect_request_source(request),
                remote_addr=get_caller_address(request),
                reason=f"{refusal.code}: {refusal.detail}",
                payload=known | self.kwargs,
            )
            raise

    def _shown(self, request: Request, result: Members, status: int) -> Response:
        """Return the row with the behavior's `result`; nothing for a caller who may change it but not read it."""
        self.action = "retrieve"
        try:
            self.check_permissions(request)
            shown = self.get_serializer(self.get_object()).data
        except (Refusal, Http404):
            return Response(status=HTTPStatus.NO_CONTENT)
        return Response({**shown, "result": result}, status=status)


def _handler(name: str) -> Callable[..., Response]:
    def handler(self: Verbs, request: Request, **kwargs: str) -> Response:
        return self.perform(request)

    handler.__name__ = name
    return handler if name in USUAL else action(detail=True, methods=["post"])(handler)


@cache
def _body(request: type[Message], without: tuple[str, ...]) -> type[Message]:
    """Return a behavior's request without some members, and without the names that the others have on the wire."""
    fields: dict[str, Any] = {}
    for name, field in request.model_fields.items():
        if name not in without:
            parts = field.asdict()
            kept = {key: value for key, value in parts["attributes"].items() if "alias" not in key}
            declared = (parts["annotation"], *parts["metadata"], Field(**kept))
            fields[name] = Annotated[declared]
    return create_model(f"{request.__name__.removesuffix('Request')}Body", __base__=Message, **fields)
