"""Entries of the audit log as sentences: "bob stopped web-and-client", with links to what they name."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from node.actors.registry import REGISTRY
from node.actors.rules.phrases import ConditionalPhrase, Phrase

TEXT_MAX: Final = 80


# Entries that pages and the command line write without a behavior.
PHRASES: Final[dict[str, Phrase]] = {
    "/dms/cap/load": "load the context {Context}",
    "/dms/cap/new": "create the context {Context}",
    "/dms/cap/provide/remove": "drop tokens of others",
    "/dms/cap/require/remove": "stop accepting tokens of others",
    "/dms/cap/revoke/remove": "forget revocations",
    "/dms/cap/root/anchor": "make a root",
    "/dms/cap/root/remove": "remove a root",
    "/dms/me/email": "change an e-mail address",
    "/dms/me/password": "change the password",
    "/dms/me/provider": "change the connection to the identity provider",
    "/dms/me/provider/groups": "get the role and teams of the identity provider",
    "/dms/me/provider/logout": "log out at the identity provider",
    "/dms/me/second-factor": "change a second factor",
    "/dms/user/login-link": "create a login link for {Name:person}",
    "/dms/user/password": "set the password of {Name:person}",
}
PAST: Final = {
    "begin": "began",
    "choose": "chose",
    "drop": "dropped",
    "forget": "forgot",
    "get": "got",
    "give": "gave",
    "keep": "kept",
    "let": "let",
    "log": "logged",
    "make": "made",
    "send": "sent",
    "set": "set",
    "stop": "stopped",
    "withdraw": "withdrew",
}
OTHER: Final = "call {path}"
SESSION: Final = (
    "worked in [the volume {Volume}|{AllocationName:service} of {EnsembleID:deployment}][: {Command}]"
)
_OPTION: Final = re.compile(r"\[([^\[\]|]*)(?:\|([^\[\]]*))?\]")
_MEMBER: Final = re.compile(r"\{(\w+)(?::(\w+))?\}")


class Span(NamedTuple):
    """A piece of a sentence, with the address of its page if it has one."""

    text: str
    url: str = ""


# Returns name and address of something of a kind, from the text in the request.
Find = Callable[[str, str], Span]


def sentence(path: str, request: Mapping[str, Any], outcome: str, find: Find) -> list[Span]:
    """Return what somebody did, or tried to do, without their name."""
    phrase, values = phrase_of(path), {**request, "path": path}
    if path.startswith("/dms/ensemble/"):
        values["id"] = path.split("/")[3]
    while isinstance(phrase, ConditionalPhrase):
        phrase = phrase.yes if values.get(phrase.member, phrase.default) else phrase.no
    chosen = _OPTION.sub(lambda found: _chosen(found, values), phrase)
    verb, _, rest = chosen.partition(" ")
    begin = past(verb) if outcome == "allowed" else f"tried to {verb}"
    return [Span(f"{begin} "), *_parts(rest, values, find)]


def session_sentence(request: Mapping[str, Any], find: Find) -> list[Span]:
    """Return where somebody worked in a terminal or on files, from the entry about the end of that session."""
    deployment, _, allocation = str(request.get("Allocation", "")).partition("_")
    values = {**request, "EnsembleID": deployment, "AllocationName": allocation}
    return list(_parts(_OPTION.sub(lambda found: _chosen(found, values), SESSION), values, find))


def phrase_of(path: str) -> Phrase:
    """Return the phrase for the path of an entry."""
    declared = REGISTRY.get(path)
    return (declared and declared.audit) or PHRASES.get(path, OTHER)


def past(verb: str) -> str:
    """Return the past form of an English verb."""
    return PAST.get(verb) or (f"{verb}d" if verb.endswith("e") else f"{verb}ed")


def _chosen(found: re.Match[str], values: Mapping[str, object]) -> str:
    full = all(_text(values.get(member)) for member, _ in _MEMBER.findall(found[1]))
    return found[1] if full else found[2] or ""


def _parts(text: str, values: Mapping[str, object], find: Find) -> Iterator[Span]:
    at = 0
    for found in _MEMBER.finditer(text):
        yield Span(text[at : found.start()])
        value = _text(values.get(found[1])) or "(unnamed)"
        if found[2] == "service":
            yield Span(value.partition(".")[2] or value)
        else:
            yield find(found[2], value) if found[2] else Span(value)
        at = found.end()
    yield Span(text[at:])


def _text(value: Any) -> str:
    if isinstance(value, list):
        value = ", ".join(map(str, value))
    text = "" if value is None or isinstance(value, dict) else str(value)
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…"
