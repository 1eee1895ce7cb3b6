"""Tells "this site or this person does not have that" from faults, for questions that a verb can do without."""

from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus

from capabilities.rules.refusal import Refusal
from dmsweb.client.reporting import Reporter


def is_missing_or_forbidden(refusal: Refusal) -> bool:
    """Say whether the site does not have what was asked for, or denies it the caller."""
    return refusal.status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


@contextmanager
def suppress_missing_or_forbidden() -> Iterator[None]:
    """Leave the block silently if its question is about something lacking. Any other Refusal ends the verb."""
    try:
        yield
    except Refusal as refusal:
        if not is_missing_or_forbidden(refusal):
            raise


@contextmanager
def warn_on_refusal(output: Reporter, warning: str) -> Iterator[None]:
    """Leave the block after any Refusal, in a verb that also works without a site. After a fault, print `warning`."""
    try:
        yield
    except Refusal as refusal:
        if not is_missing_or_forbidden(refusal) and refusal.code != "site_down":
            output.log(f"{warning}: {refusal.detail}")
