"""The last notices of a node about an instance, and the loading of statements that other sites send.

Releases before 0.6 have stored only the lines of the notices. Later ones add a document with the statement of each.
"""

import json
from collections.abc import Sequence
from typing import Final, TypedDict

from capabilities.rules.statements import PlainText, Statement, load_statement
from deployments.rules.events import TEXT_MAX

NOTICES_MAX: Final = 100

DOCUMENT_MAX_BYTES: Final = 3 * TEXT_MAX


class NoticeDocument(TypedDict):
    """A notice as JSON. A site that does not know the code shows the text."""

    code: str
    fields: dict[str, object]
    text: str


def load_node_notices(lines: str, documents: Sequence[NoticeDocument] | None) -> list[Statement]:
    """Return the notices of an instance, the oldest first."""
    if documents is None:
        return [PlainText(line) for line in lines.splitlines()[-NOTICES_MAX:]]
    return [load_statement(document["code"], document["fields"], document["text"]) for document in documents]


def has_node_notice(notices: Sequence[Statement], notice: Statement) -> bool:
    """Return whether a notice is among these, also if a release before 0.6 has stored it as a line."""
    return notice in notices or PlainText(notice.describe()) in notices


def dump_node_notices(notices: Sequence[Statement]) -> tuple[str, list[NoticeDocument]]:
    """Return the lines and the documents of as many of the newest notices as fit in a report."""
    documents = [_dump_notice(notice) for notice in notices[-NOTICES_MAX:]]
    while len(lines := "".join(f"{document['text']}\n" for document in documents)) > TEXT_MAX:
        del documents[0]
    return lines, documents


def parse_notice_documents(received: object) -> list[NoticeDocument] | None:
    """Return the documents that another site has sent, within the limits of a report; None if it has sent none."""
    if not isinstance(received, list):
        return None
    notices = [_parse_notice(document) for document in received[-NOTICES_MAX:] if isinstance(document, dict)]
    return dump_node_notices(notices)[1]


def _dump_notice(notice: Statement) -> NoticeDocument:
    return {"code": notice.code, "fields": dict(notice.dump()["fields"]), "text": notice.describe()}


def _parse_notice(document: dict[str, object]) -> Statement:
    """Return a received notice, or its text if its fields cannot be stored or described."""
    text = str(document.get("text") or "").replace("\x00", "").encode(errors="replace").decode()[:TEXT_MAX]
    return load_received_statement(document.get("code"), document.get("fields"), text)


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
