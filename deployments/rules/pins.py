"""Converts a job's pins to and from the JSON in rows and in the reports of other sites."""

from typing import Final, TypedDict

from pydantic import TypeAdapter, ValidationError

from deployments.scripts.pins import Pins

_ADAPTER: Final = TypeAdapter(Pins)


class PinsDocument(TypedDict):
    """The versions of Python and a job's packages, their Git commits, and a digest of its dependency files."""

    inputs: str
    python: str
    versions: dict[str, str]
    commits: dict[str, str]


def load_pins(document: object) -> Pins | None:
    """Return the pins in a document; None if there are none, or if they make no sense."""
    try:
        return _ADAPTER.validate_python(document) if document else None
    except ValidationError:
        return None


def dump_pins(pins: Pins | None) -> PinsDocument | None:
    """Return the document of the pins."""
    document: PinsDocument | None = _ADAPTER.dump_python(pins) if pins else None
    return document
