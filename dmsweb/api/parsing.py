"""The parsers for bodies of the REST API: JSON, and parts of files."""

from collections.abc import Mapping
from typing import IO, Any

from rest_framework.exceptions import ParseError
from rest_framework.parsers import BaseParser, JSONParser

from capabilities.rules.gojson import require_bounded_depth
from deployments.formats.bundle import decode_chunk_frames


class BoundedJSON(JSONParser):
    """A JSON parser that refuses bodies with too many levels like other malformed JSON."""

    def parse(
        self,
        stream: IO[Any],
        media_type: str | None = None,
        parser_context: Mapping[str, Any] | None = None,
    ) -> Any:
        """Return the value in the body; raise ParseError if it is malformed."""
        try:
            value = super().parse(stream, media_type, parser_context)
            require_bounded_depth(value)
        except RecursionError:
            raise ParseError("JSON parse error - the body is nested too deeply") from None
        return value


class FileParts(BaseParser):
    """A parser for parts of files, which are larger and slower to read as JSON."""

    media_type = "application/octet-stream"

    def parse(
        self,
        stream: IO[Any],
        media_type: str | None = None,
        parser_context: Mapping[str, Any] | None = None,
    ) -> Any:
        """Return the parts as the member `Parts` of a request."""
        return {"Parts": decode_chunk_frames(stream.read())}
