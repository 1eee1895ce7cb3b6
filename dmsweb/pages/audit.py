"""The page of the audit log: calls as sentences with links, their changes, and the verification of the log."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from typing import Any, Final, NamedTuple

from django.contrib.auth.decorators import login_required
from django.core.paginator import Paginator
from django.db.models import Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.urls import reverse
from django.views.decorators.http import require_safe

from capabilities.audit.selectors import build_mention_filter, load_names_by_did
from capabilities.audit.services import AuditVerification, verify_audit_log
from capabilities.caller import get_caller_identity
from capabilities.models import AuditEntry, AuditSeal, Identity
from capabilities.rules.legacy_text import is_session_end
from capabilities.selectors import list_visible_audit_entries
from capabilities.services import is_root
from deployments.exec.services import EXEC
from deployments.models import Deployment
from node.actors.registry import REGISTRY
from node.actors.rules.phrases import ConditionalPhrase, Phrase
from node.models import Node, Peer
from node.pages.storage_lists import SEARCH_MAX

Address = Callable[..., str]
ROWS = 50
# Things without a page of their own, and the page that lists them.
LISTS = {"person": "people", "team": "teams", "volume": "volumes"}
# The page verifies only the latest seals, because years of logs take too long. The command line verifies all.
SEALS_VERIFIED = 2_000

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


@require_safe
@login_required
def audit(request: HttpRequest) -> HttpResponse:
    """Show the audit log. Roots see all entries, other people their own."""
    identity = get_caller_identity(request)
    root = is_root(identity)
    rows = list_visible_audit_entries(identity, root).defer("token_chain")
    search, outcome = request.GET.get("q", "").strip()[:SEARCH_MAX], request.GET.get("outcome", "")
    if search:
        matching_dids = Identity.objects.filter(name__icontains=search).values_list("did", flat=True)
        rows = rows.filter(
            Q(path__icontains=search)
            | Q(actor__icontains=search)
            | Q(actor__in=matching_dids)
            | build_mention_filter(search)
        )
    if outcome in AuditEntry.Outcome.values:
        rows = rows.filter(outcome=outcome)
    page = Paginator(rows, ROWS).get_page(request.GET.get("page"))
    dids = {entry.actor for entry in page.object_list}
    context = {
        "page": page,
        "entries": [
            (entry, spans, [describe_row_change(change) for change in entry.changes])
            for entry, spans in zip(page.object_list, describe_audit_entries(page.object_list), strict=True)
        ],
        "names": load_names_by_did(dids),
        "search": search,
        "outcome": outcome,
        "outcomes": AuditEntry.Outcome.values,
        "seal": AuditSeal.objects.defer("leaves").first() if root else None,
        "verdict": _verify_if_requested(root, request),
        "seals_verified": SEALS_VERIFIED,
    }
    return render(request, "pages/audit.html", context)


def describe_audit_entries(entries: Iterable[AuditEntry], address: Address = reverse) -> list[list[Span]]:
    """Return what each entry says that its caller did, with links to the things that still exist.

    `address` returns the address of a page.
    """
    wanted: set[tuple[str, str]] = set()

    def collect(kind: str, value: str) -> Span:
        wanted.add((kind, value))
        return Span(value)

    # Collect all names first, so that one query for each kind of thing is enough.
    entry_requests = [(entry, _normalize_request(entry)) for entry in entries]
    for entry, request in entry_requests:
        _describe_entry(entry, request, collect)
    spans = _collect_recorded_names(entry for entry, _ in entry_requests) | _resolve_links(wanted, address)
    return [
        _describe_entry(entry, request, lambda kind, value: spans.get((kind, value), Span(value)))
        for entry, request in entry_requests
    ]


def _describe_entry(entry: AuditEntry, request: dict[str, Any], find: SpanResolver) -> list[Span]:
    if entry.path == EXEC and is_session_end(entry.reason):
        return build_session_sentence(request, find)
    return build_audit_sentence(entry.path, request, entry.outcome, find)


def _normalize_request(entry: AuditEntry) -> dict[str, Any]:
    """Return the request of an entry, with the id of the deployment that it changed in place of the name."""
    request, changed_rows = {**entry.request}, _list_deployment_changes(entry)
    if len(changed_rows) == 1:
        names = ("Name",) if changed_rows[0].get("before") is None else ("ID", "EnsembleID")
        request |= {name: changed_rows[0]["key"] for name in names if name == "Name" or name in request}
    return request


def _collect_recorded_names(entries: Iterable[AuditEntry]) -> dict[tuple[str, str], Span]:
    """Return the recorded names of deployments, which may be deleted now."""
    rows = [row for entry in entries for row in _list_deployment_changes(entry) if "called" in row]
    # The name of such a row ends with the first letters of its id.
    return {("deployment", row["key"]): Span(row["called"].rpartition(" ")[0]) for row in rows}


def _list_deployment_changes(entry: AuditEntry) -> list[dict[str, Any]]:
    return [row for row in entry.changes if row.get("object") == "deployment"]


def _resolve_links(wanted: Set[tuple[str, str]], address: Address) -> dict[tuple[str, str], Span]:
    """Return the name and address of each thing, by its kind and the text that named it."""
    values_by_kind: dict[str, set[str]] = defaultdict(set)
    for kind, value in wanted:
        values_by_kind[kind].add(value)
    links = {(kind, value): Span(value, address(LISTS[kind])) for kind, value in wanted if kind in LISTS}
    if values_by_kind["deployment"]:
        for pk, name in Deployment.objects.filter(pk__in=values_by_kind["deployment"]).values_list(
            "pk", "name"
        ):
            links["deployment", pk] = Span(name, address("deployment", args=[pk]))
    if values_by_kind["node"]:
        for node in Node.objects.select_related("identity"):
            part = Span(node.name, address("node", args=[node.pk]))
            links |= {
                ("node", alias): part for alias in (str(node.pk), node.name, node.identity.did, node.peer_id)
            }
    dids = {
        value for kind in ("site", "person") for value in values_by_kind[kind] if value.startswith("did:")
    }
    if dids:
        peers = dict(Peer.objects.filter(did__in=dids).values_list("did", "pk"))
        for did, name in ({did: did[-12:] for did in dids} | load_names_by_did(dids)).items():
            url = address("peer", args=[peers[did]]) if did in peers else ""
            links |= {(kind, did): Span(name, url) for kind in ("site", "person")}
    return links


def describe_row_change(row: dict[str, Any]) -> dict[str, Any]:
    """Return one changed row for the page: what happened to it, and each field before and after."""
    before, after = row.get("before"), row.get("after")
    if "left_out" in row:
        return {"what": f"and {row['left_out']} more", "fields": []}
    word = "created" if before is None else "deleted" if after is None else "changed"
    recorded_names = row.get("named") or {}
    sides = [
        _replace_ids_with_names(state, recorded_names.get(side) or {})
        for side, state in (("before", before), ("after", after))
    ]
    names = sorted({*sides[0], *sides[1]})
    # Entries of earlier releases have neither `kind` nor `called`.
    return {
        "what": f"{row.get('kind', row['object'])} {row.get('called', row['key'])} {word}",
        "key": row["key"] if "called" in row else "",
        "fields": [(name.replace("_", " "), sides[0].get(name), sides[1].get(name)) for name in names],
    }


def _replace_ids_with_names(state: dict[str, Any] | None, recorded_names: dict[str, str]) -> dict[str, Any]:
    """Return a state with the recorded names of the objects to which its fields refer."""
    readable = {}
    for name, value in (state or {}).items():
        short = name.removesuffix("_id")
        readable[short if short in recorded_names else name] = recorded_names.get(short, value)
    return readable


def _verify_if_requested(root: bool, request: HttpRequest) -> AuditVerification | None:
    return verify_audit_log(SEALS_VERIFIED) if root and request.GET.get("verify") else None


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
