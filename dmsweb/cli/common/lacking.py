"""Tells "this site or this person does not have that" from faults, for questions that a verb can do without."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output


def is_lacking(refusal: Refusal) -> bool:
    """Say whether the site does not have what was asked for, as an earlier release may not, or denies it the caller."""
    return refusal.status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


@contextmanager
def unless_lacking() -> Iterator[None]:
    """Leave the block silently if its question is about something lacking. Any other Refusal ends the verb."""
    try:
        yield
    except Refusal as refusal:
        if not is_lacking(refusal):
            raise


@contextmanager
def if_answered(output: Output, missed: str) -> Iterator[None]:
    """Leave the block after any Refusal, in a verb that also works without a site. After a fault, print `missed`."""
    try:
        yield
    except Refusal as refusal:
        if not is_lacking(refusal) and refusal.code != "site_down":
            output.log(f"{missed}: {refusal.detail}")
