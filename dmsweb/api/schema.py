"""The operations of the OpenAPI document."""

import re
from typing import Any

from drf_spectacular.openapi import AutoSchema
from pydantic.json_schema import models_json_schema

from capabilities.rules.refusal import ReasonDocument
from dmsweb.api import uploads
from dmsweb.api.answers.shapes import RESULT_OF, SCHEMAS
from dmsweb.api.idempotency import KEY_PARAMETER
from dmsweb.api.problems import CONTENT_TYPE
from dmsweb.api.topics import TOPICS, get_api_topic
from node.actors.impact import WATCHES
from node.actors.registry import REGISTRY, Behavior
from node.actors.rules import headers
from node.actors.rules.shapes import ShapeSchemaGenerator, build_annotation_schema
from node.pages.rest_actions import STANDARD_ACTIONS, BehaviorAction, BehaviorViewSet

PREFIX, JSON = "/api/v1", "application/json"
PROBLEM: dict[str, Any] = {
    "type": "object",
    "description": "RFC 9457 problem document.",
    "required": ["type", "title", "status", "detail"],
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
        "hint": {"type": "string"},
        "retry_after_s": {
            "type": "integer",
            "description": "When to ask again, as in the header Retry-After.",
        },
        "errors": {"type": "array", "items": build_annotation_schema(ReasonDocument)},
    },
}

AFFECTED_WORK = {
    "readOnly": True,  # a schema such as Empty also describes requests, which must not send it
    "type": "array",
    "items": {"type": "string"},
    "description": "Warnings about paused, scheduled or waiting work from which the request has taken something.",
}
ENSEMBLE_ID = {
    "name": "id",
    "in": "path",
    "required": True,
    "description": "Id of the ensemble.",
    "schema": {"type": "string"},
}
REFUSED = {
    "description": "Refused or failed. The document has the reason and what would be accepted.",
    "content": {CONTENT_TYPE: {"schema": {"$ref": "#/components/schemas/Problem"}}},
}
REFERENCE = f"{SCHEMAS}{{model}}"
RESULT = {"description": "The response of the behavior, with names in snake_case."}
LOCATION = {"Location": {"description": "The address of the row.", "schema": {"type": "string"}}}
SECURITY: list[dict[str, list[str]]] = [{"bearerToken": []}, {"cookieAuth": []}]
PLURALS = {"audit": "audit entries", "outgoing": "outgoing messages", "tokens": "your API tokens"}


class Operations(AutoSchema):
    """Describes the operations of a view: its topic, a summary, its verbs, and its refusals."""

    view: Any

    def get_operation(self, *args: Any, **kwargs: Any) -> Any:
        """Return the operation, which may always answer with a problem document."""
        operation = super().get_operation(*args, **kwargs)
        if operation is not None:
            if self._command:
                self._describe_command(operation, self._command)
            operation["responses"]["default"] = REFUSED
        return operation

    @property
    def _action(self) -> str:
        return getattr(self.view, "action", "")

    @property
    def _command(self) -> BehaviorAction | None:
        return self.view.verbs.get(self._action) if isinstance(self.view, BehaviorViewSet) else None

    def get_tags(self) -> list[str]:
        """Return the topic."""
        return [get_api_topic(self.path.removeprefix(PREFIX)).name]

    def get_description(self) -> str:  # type: ignore[override]
        """Return the docstring of the view; for a verb, that of its behavior."""
        if self._command is None:
            return super().get_description()
        paths = " or ".join(f"`{path}`" for path in self._command.paths)
        return f"{self._command.doc}\n\nInvokes {paths}, and needs that capability."

    def get_summary(self) -> str:
        """Return the first sentence of the description, unless that is about the whole resource."""
        if self._action not in ("list", "retrieve"):
            return _extract_summary(self.get_description())
        rows = self.path.removeprefix(PREFIX).split("/")[1]
        rows = PLURALS.get(rows, rows.replace("-", " "))
        return f"List {rows}" if self._action == "list" else f"Show one of the {rows}"

    def get_operation_id(self) -> str:
        """Return the library's name, but end that of an action with the action."""
        operation_id = super().get_operation_id()
        return (
            operation_id.removesuffix("_create")
            if self._command and self._action not in STANDARD_ACTIONS
            else operation_id
        )

    def get_request_serializer(self) -> Any:
        """Return the serializer of the body. A verb has a message instead."""
        return None if self._command else super().get_request_serializer()

    def get_filter_backends(self) -> list[Any]:
        """Return the filters, which only the list of a resource and its export have."""
        return list(self.view.filter_backends) if self._action in ("list", "export") else []

    def _describe_command(self, operation: dict[str, Any], command: BehaviorAction) -> None:
        body = self.view.body(self._action).model_json_schema(ref_template=REFERENCE)
        # The behavior's own request brings the same definitions into the document.
        body.pop("$defs", None)
        del body["title"]  # several verbs may share a behavior
        if any(REGISTRY.entries[path].changes for path in command.paths):
            operation.setdefault("parameters", []).append(KEY_PARAMETER)
        if self._action == "destroy":
            properties = body["properties"].items()
            operation["parameters"] += [
                {"name": name, "in": "query", "schema": field_schema} for name, field_schema in properties
            ]
            return
        operation["requestBody"] = {"required": "required" in body, "content": {JSON: {"schema": body}}}
        if command.body and not command.others:
            return
        action, self.view.action = self._action, "retrieve"
        row = self.resolve_serializer(self.view.get_serializer(), "response").ref
        self.view.action = action
        result = {"result": RESULT | {RESULT_OF: command.paths}}
        schema = {"allOf": [row, {"type": "object", "required": ["result"], "properties": result}]}
        done = {"content": {JSON: {"schema": schema}}}
        place = {"headers": LOCATION} if action == "create" else {}
        operation["responses"] = {
            **({"201": {"description": "Created.", **done, **place}} if place else {}),
            "200": {"description": "Replaced one of that name." if place else "Done.", **done, **place},
            "204": {"description": "Done; the caller may not read the row.", **place},
        }


def _extract_summary(text: str) -> str:
    """Return the first sentence of a text, up to a colon or a semicolon."""
    return re.split(r"[.:;](?: |$)", " ".join(text.split()), maxsplit=1)[0]


def add_behaviors(result: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
    """Add the topics, and one operation for each registered behavior, with the schemas of its messages."""
    entries = list(REGISTRY)
    wanted = {(entry.request, "validation") for entry in entries}
    wanted |= {(entry.response, "serialization") for entry in entries}
    ordered = sorted(wanted, key=lambda item: (item[0].__module__, item[0].__qualname__, item[1]))
    references, definitions = models_json_schema(
        ordered,  # type: ignore[arg-type]
        by_alias=True,
        ref_template=REFERENCE,
        schema_generator=ShapeSchemaGenerator,
    )
    schemas = result.setdefault("components", {}).setdefault("schemas", {})
    schemas.update(definitions.get("$defs", {}))
    schemas["Problem"] = PROBLEM
    paths = result.setdefault("paths", {})
    for entry in entries:
        request = references[entry.request, "validation"]
        response = references[entry.response, "serialization"]
        if entry.path in WATCHES:
            schemas[response["$ref"].rpartition("/")[2]]["properties"][headers.FIELD] = AFFECTED_WORK
        paths[f"{PREFIX}{entry.path}"] = {"post": _build_operation(entry, request, response)}
    paths[uploads.ARCHIVE_PATH] = {"post": _build_upload_operation()}
    result["tags"] = [{"name": topic.name, "description": topic.description} for topic in TOPICS]
    return result


def add_examples(result: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
    """Give a request the examples of its required fields. The viewer would invent values, which the site refuses."""
    for operations in result["paths"].values():
        for operation in operations.values():
            if body := operation.get("requestBody", {}).get("content", {}).get(JSON):
                name = body["schema"].get("$ref", "").removeprefix(SCHEMAS)
                schema = result["components"]["schemas"].get(name, body["schema"])
                examples = {
                    field: schema["properties"][field].get("examples") for field in schema.get("required", ())
                }
                if examples and all(examples.values()):
                    body["example"] = {field: values[0] for field, values in examples.items()}
    return result


def _build_operation(entry: Behavior, request: Any, response: Any) -> dict[str, Any]:
    parameters: list[object] = [ENSEMBLE_ID] if "{id}" in entry.path else []
    if entry.changes:
        parameters.append(KEY_PARAMETER)
    named = {"parameters": parameters} if parameters else {}
    return named | {
        "operationId": entry.path.strip("/").replace("/", "_").replace("{id}", "id"),
        "summary": _extract_summary(entry.doc),
        "description": f"{entry.doc}\n\nNeeds the capability `{entry.path}`.",
        "tags": [get_api_topic(entry.path).name],
        "requestBody": {"content": {JSON: {"schema": request}}},
        "security": SECURITY,
        "responses": {
            "200": {"description": "Done.", "content": {JSON: {"schema": response}}},
            "default": REFUSED,
        },
    }


def _build_upload_operation() -> dict[str, object]:
    """Describe the upload of an archive, which a middleware answers instead of a view."""
    archive = {"schema": {"type": "string", "format": "binary"}}
    stored = {"schema": build_annotation_schema(uploads.Upload)}
    return {
        "operationId": "uploads_create",
        "summary": "Upload a folder as a tar archive",
        "description": "The archive may be gzipped. The `id` of the response is the `upload` of a compose file, or a "
        f"`bundle` in an ensemble.\n\nNeeds the capabilities `{uploads.ADD}` and `{uploads.COMPLETE}`.",
        "tags": [get_api_topic("uploads").name],
        "requestBody": {"required": True, "content": {"application/octet-stream": archive}},
        "security": SECURITY,
        "responses": {"201": {"description": "Stored.", "content": {JSON: stored}}, "default": REFUSED},
    }


def make_titles_unique(result: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
    """Derive each title from the schema's unique name. Generators name their classes by titles, and drop namesakes."""
    for name, schema in result["components"]["schemas"].items():
        if "title" in schema:
            schema["title"] = "".join(word[:1].upper() + word[1:] for word in re.split(r"[-_]+", name))
    return result
