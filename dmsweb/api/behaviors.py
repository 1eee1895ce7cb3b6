"""Every registered behavior as `POST /api/v1<path>`, the list of all behaviors, and the root of the API."""

from collections.abc import Iterator
from functools import cache
from typing import Any, ClassVar, NotRequired, TypedDict

from drf_spectacular.utils import extend_schema
from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaValue
from rest_framework.exceptions import MethodNotAllowed
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.routers import APIRootView
from rest_framework.views import APIView

from capabilities.caller import get_caller_identity
from dmsweb.accounts.guest_routes import can_open_route
from dmsweb.api.parsing import BoundedJSON, FileParts
from dmsweb.api.problems import build_unknown_path_refusal
from node.actors.dispatch import get_behavior
from node.actors.invocation import can_invoke
from node.actors.registry import REGISTRY, Behavior
from node.actors.rules import shapes
from node.actors.rules.headers import FIELD, build_warning_headers
from node.pages.api_forms import ApiForm, build_api_url
from node.pages.rest_actions import invoke_as_rest_caller, read_idempotency_key, read_impact, read_json_body


class CatalogueEntry(TypedDict):
    """A behavior with the JSON schemas of its messages, and whether the caller holds its capability."""

    path: str
    request: JsonSchemaValue
    response: JsonSchemaValue
    doc: str
    allowed: NotRequired[bool]


class Catalogue(TypedDict):
    """All behaviors."""

    behaviors: list[CatalogueEntry]


class BehaviorView(APIView):
    """Invokes the behavior that the path names, as the caller. `node.actors.invocation` does the work."""

    capability: ClassVar = ""
    parser_classes = (BoundedJSON, FileParts)
    # Behaviors have their own entries in the OpenAPI document, made from their own types.
    schema = None

    @property
    def path(self) -> str:
        """The path of the behavior."""
        return f"/{self.kwargs['path'].rstrip('/')}"

    def get_view_name(self) -> str:
        """Name the page; DRF also asks views that have no request."""
        return self.path if hasattr(self, "kwargs") and REGISTRY.get(self.path) else "Behavior"

    def list_api_forms(self, request: Request) -> Iterator[ApiForm]:
        """Yield the behavior, if the caller holds its capability."""
        entry = REGISTRY.get(self.path)
        if entry is not None and can_invoke(get_caller_identity(request), entry.path):
            yield ApiForm("Invoke", "POST", entry.doc, entry.request)

    def post(self, request: Request, path: str) -> Response:
        """Return the behavior's response with the member names of the original."""
        impact = read_impact(request)
        response = invoke_as_rest_caller(
            request, self.path, read_json_body(request), impact, key=read_idempotency_key(request)
        ).wire()
        if impact.warnings:
            response[FIELD] = impact.warnings
        return Response(response, headers=build_warning_headers(impact.warnings))

    def options(self, request: Any, *args: Any, **kwargs: Any) -> Response:
        """Describe the behavior, if there is one."""
        get_behavior(self.path)
        return super().options(request, *args, **kwargs)

    def http_method_not_allowed(self, request: Any, *args: Any, **kwargs: Any) -> Response:
        """Answer 405 if the path is a behavior, and 404 otherwise."""
        raise (
            MethodNotAllowed(request.method)
            if REGISTRY.get(self.path)
            else build_unknown_path_refusal(request.path)
        )


class RootView(APIRootView):
    """The resources of this site. A program sends its API token in the header "Authorization: Bearer TOKEN"."""

    capability: ClassVar = ""
    name = "REST API"

    def get(self, request: Request, *args: Any, **kwargs: Any) -> Response:
        """Return the address of each resource."""
        routes = {**(self.api_root_dict or {}), "me": "me", "behaviors": "behaviors"}
        identity = get_caller_identity(request)
        return Response(
            {
                name: build_api_url(request, route)
                for name, route in routes.items()
                if can_open_route(identity, f"api:{route}")
            }
        )


class CatalogueView(APIView):
    """All behaviors with the JSON Schemas of their requests and responses."""

    capability: ClassVar = ""
    name = "Behaviors"

    @extend_schema(operation_id="behaviors_list", responses={200: shapes.build_annotation_schema(Catalogue)})
    def get(self, request: Request) -> Response:
        """List every behavior; `allowed` says whether the caller holds its capability."""
        identity = get_caller_identity(request)
        return Response(
            {
                "behaviors": [
                    build_catalogue_entry(entry) | {"allowed": can_invoke(identity, entry.path)}
                    for entry in REGISTRY
                ]
            }
        )


def build_catalogue_entry(entry: Behavior) -> CatalogueEntry:
    """Return the entry of a behavior in the list."""
    return {
        "path": entry.path,
        "request": build_message_schema(entry.request),
        "response": build_message_schema(entry.response, mode="serialization"),
        "doc": entry.doc,
    }


@cache
def build_message_schema(message: type[BaseModel], mode: Any = "validation") -> dict[str, Any]:
    """Return the JSON Schema of a message, with the member names that are sent.

    `./dms actor cmd` reads the whole list for each call.
    """
    return message.model_json_schema(by_alias=True, mode=mode)
