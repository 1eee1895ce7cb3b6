"""The phrase of a behavior in the audit log, such as "stop {ID:deployment}".

`{Member}` stands for a member of the request, and `{Member:kind}` for something that has a page. `{Member:service}` is
an allocation's name without its node. `[...]` is left out when a member inside is empty; `[a|b]` then gives `b`.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ConditionalPhrase:
    """Two phrases: which one holds depends on a member of the request, or on its default."""

    member: str
    default: object
    yes: str | ConditionalPhrase
    no: str


Phrase = str | ConditionalPhrase
