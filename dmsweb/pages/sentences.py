"""Entries of the audit log as sentences: "bob stopped web-and-client", with links to what they name."""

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
_PLACEHOLDER: Final = re.compile(r"\{(\w+)(?::(\w+))?\}")


class Span(NamedTuple):
    """A piece of a sentence, with the address of its page if it has one."""

    text: str
    url: str = ""


# Returns name and address of something of a kind, from the text in the request.
SpanResolver = Callable[[str, str], Span]


def build_audit_sentence(
    path: str, request: Mapping[str, Any], outcome: str, find: SpanResolver
) -> list[Span]:
    """Return what somebody did, or tried to do, without their name."""
    phrase, values = get_audit_phrase(path), {**request, "path": path}
    if path.startswith("/dms/ensemble/"):
        values["id"] = path.split("/")[3]
    while isinstance(phrase, ConditionalPhrase):
        phrase = phrase.yes if values.get(phrase.member, phrase.default) else phrase.no
    chosen = _OPTION.sub(lambda match: _choose_alternative(match, values), phrase)
    verb, _, rest = chosen.partition(" ")
    begin = to_past_tense(verb) if outcome == "allowed" else f"tried to {verb}"
    return [Span(f"{begin} "), *_iter_spans(rest, values, find)]


def build_session_sentence(request: Mapping[str, Any], find: SpanResolver) -> list[Span]:
    """Return where somebody worked in a terminal or on files, from the entry about the end of that session."""
    deployment, _, allocation = str(request.get("Allocation", "")).partition("_")
    values = {**request, "EnsembleID": deployment, "AllocationName": allocation}
    return list(
        _iter_spans(_OPTION.sub(lambda match: _choose_alternative(match, values), SESSION), values, find)
    )


def get_audit_phrase(path: str) -> Phrase:
    """Return the phrase for the path of an entry."""
    declared = REGISTRY.get(path)
    return (declared and declared.audit) or PHRASES.get(path, OTHER)


def to_past_tense(verb: str) -> str:
    """Return the past form of an English verb."""
    return PAST.get(verb) or (f"{verb}d" if verb.endswith("e") else f"{verb}ed")


def _choose_alternative(match: re.Match[str], values: Mapping[str, object]) -> str:
    full = all(_format_value(values.get(field)) for field, _ in _PLACEHOLDER.findall(match[1]))
    return match[1] if full else match[2] or ""


def _iter_spans(text: str, values: Mapping[str, object], find: SpanResolver) -> Iterator[Span]:
    at = 0
    for match in _PLACEHOLDER.finditer(text):
        yield Span(text[at : match.start()])
        value = _format_value(values.get(match[1])) or "(unnamed)"
        if match[2] == "service":
            yield Span(value.partition(".")[2] or value)
        else:
            yield find(match[2], value) if match[2] else Span(value)
        at = match.end()
    yield Span(text[at:])


def _format_value(value: Any) -> str:
    if isinstance(value, list):
        value = ", ".join(map(str, value))
    text = "" if value is None or isinstance(value, dict) else str(value)
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…"
