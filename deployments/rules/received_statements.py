"""Loads the statements that other sites send, which may hold anything."""

import json
from typing import Final

from capabilities.rules.statements import PlainText, Statement, load_statement
from deployments.rules.events import TEXT_MAX

DOCUMENT_MAX_BYTES: Final = 3 * TEXT_MAX


def load_received_statement(code: object, fields: object, text: str) -> Statement:
    """Return the statement of a message, or its text if its fields cannot be stored or described."""
    received = load_statement(code, fields, text)
    try:
        stored = json.dumps(
            [received.dump(), received.describe()], allow_nan=False, ensure_ascii=False
        ).encode()
    except ArithmeticError, LookupError, ValueError:
        return PlainText(text)
    has_null = any("\x00" in field for field in received.list_texts())
    return PlainText(text) if has_null or len(stored) > DOCUMENT_MAX_BYTES else received
