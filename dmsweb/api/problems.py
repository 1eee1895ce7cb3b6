"""Errors of the REST API as RFC 9457 problem documents."""

import logging
import uuid
from http import HTTPStatus
from typing import Any

from django.core.exceptions import PermissionDenied, SuspiciousOperation
from django.http import Http404, HttpRequest, JsonResponse
from django.views.decorators.csrf import csrf_exempt
from rest_framework import exceptions
from rest_framework.response import Response
from rest_framework.views import set_rollback

from capabilities.rules.database_faults import find_database_refusal
from capabilities.rules.full_disk import find_disk_full_refusal
from capabilities.rules.refusal import Reason, Refusal
from node.logger.rules.context import get_request_id

logger = logging.getLogger(__name__)

CONTENT_TYPE = "application/problem+json"
HINTS = {
    401: "send `Authorization: Bearer <token>`, or log in",
    405: "the Allow header names the methods that work here",
    415: "send application/json",
}


def handle(error: Exception, context: dict[str, object]) -> Response:
    """Turn any exception of a REST view into a problem document, and log unexpected ones."""
    refusal = convert_to_refusal(error)
    headers = {}
    wait = getattr(error, "wait", None) or refusal.members.get("retry_after_s")
    if wait or refusal.status == HTTPStatus.TOO_MANY_REQUESTS:
        headers["Retry-After"] = str(int(wait or 1))
    if header := getattr(error, "auth_header", None):
        headers["WWW-Authenticate"] = header
    set_rollback()
    response = Response(
        refusal.to_problem(), status=refusal.status, headers=headers, content_type=CONTENT_TYPE
    )
    if "retry_after_s" in refusal.members:
        # Django would log an error for each poll of a caller who only waits.
        vars(response)["_has_been_logged"] = True
    return response


def convert_to_refusal(error: Exception) -> Refusal:
    """Return the refusal for an exception; log unexpected exceptions."""
    if isinstance(error, Refusal):
        return error
    if isinstance(refusal := getattr(error, "refusal", None), Refusal):
        return refusal
    if isinstance(error, Http404):
        return Refusal("not_found", str(error) or "this address does not exist", status=404)
    if isinstance(error, PermissionDenied):
        return Refusal("not_authorized", str(error) or "not allowed", status=403)
    if isinstance(error, SuspiciousOperation):
        return Refusal("invalid_request", str(error))
    if isinstance(error, exceptions.APIException):
        return _convert_api_exception(error)
    if full := find_disk_full_refusal(error):
        logger.warning("%s: %s", full.detail, full.hint)
        return full
    if unavailable := find_database_refusal(error):
        logger.warning("%s: %s", unavailable.detail, error)
        return unavailable
    request_id = get_request_id() or uuid.uuid4().hex
    logger.error("request %s failed", request_id, exc_info=error)
    return Refusal(
        "internal_error",
        "this failed unexpectedly",
        status=500,
        hint=f"the log of this site has the cause under request {request_id}",
        request_id=request_id,
    )


def build_problem_response(refusal: Refusal) -> JsonResponse:
    """Return a refusal as a response, for use outside of REST views."""
    return JsonResponse(refusal.to_problem(), status=refusal.status, content_type=CONTENT_TYPE)


def build_unknown_path_refusal(path: str) -> Refusal:
    """Return the refusal for a path below /api/ that does not exist."""
    hint = "/api/v1/ lists the resources, /api/v1/behaviors/ the behaviors, /api/docs/ everything"
    return Refusal("not_found", f"there is nothing at {path[:200]}", status=404, hint=hint)


@csrf_exempt
def not_found_view(request: HttpRequest, path: str = "") -> JsonResponse:
    """Answer for a path below /api/ that does not exist."""
    return build_problem_response(build_unknown_path_refusal(request.path))


def _convert_api_exception(error: exceptions.APIException) -> Refusal:
    code = error.default_code if isinstance(error.default_code, str) else "error"
    reasons = tuple(_flatten_reasons(error.detail))
    detail = "; ".join(reason.message for reason in reasons) or str(error)
    names = {"not_authenticated": "not_authenticated", "authentication_failed": "not_authenticated"}
    shown = reasons if isinstance(error, exceptions.ValidationError) else ()
    return Refusal(
        "invalid_request" if isinstance(error, exceptions.ValidationError) else names.get(code, code),
        detail,
        status=error.status_code,
        hint=HINTS.get(error.status_code, ""),
        reasons=shown,
    )


def _flatten_reasons(detail: Any, path: str = "") -> list[Reason]:
    if isinstance(detail, dict):
        return [
            reason
            for key, value in detail.items()
            for reason in _flatten_reasons(value, f"{path}.{key}" if path else str(key))
        ]
    if isinstance(detail, list):
        return [reason for value in detail for reason in _flatten_reasons(value, path)]
    return [Reason(str(getattr(detail, "code", "invalid")), str(detail), path)]
