"""Tells clients that the API honours Idempotency-Key: in each response, and in the OpenAPI document."""

from collections.abc import Callable

from django.http import HttpRequest, HttpResponse

from capabilities.config.numbers import NUMBERS
from node.actors.rules.headers import KEY_HEADER, KEY_MAX_LENGTH, SUPPORT_HEADER

KEY_PARAMETER = {
    "name": KEY_HEADER,
    "in": "header",
    "description": "A random text. A repeat with the same key and body gets the first response, and changes nothing.",
    "schema": {"type": "string", "minLength": 1, "maxLength": KEY_MAX_LENGTH},
}


class IdempotencySupportMiddleware:
    """Adds the header by which a client knows that it may repeat a request."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponse:
        response = self.get_response(request)
        if request.path_info.startswith("/api/v1/"):
            response.headers[SUPPORT_HEADER] = str(int(NUMBERS.idempotency_kept_s))
        return response
