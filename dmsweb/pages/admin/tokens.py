"""The admin's list and page of UCAN tokens, with their delegation chains."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import PurePosixPath
from typing import Any

from django.contrib import admin
from django.db.models import Q, QuerySet
from django.http import HttpRequest, HttpResponse
from django.urls import reverse
from django.utils import timezone
from django.utils.html import format_html, format_html_join

from capabilities.caller import get_caller_identity
from capabilities.models import Identity, Token
from capabilities.people.models import RoleHolding
from capabilities.selectors import get_site_context
from capabilities.token.rules.token_format import split_token_key
from capabilities.token.rules.tokens import Token as SignedToken
from capabilities.token.selectors import TokenState, compute_token_state
from capabilities.token.services import list_expiring_grants
from dmsweb.pages.admin.base import (
    ChoiceFilter,
    DetailedAdmin,
    RelatedFilter,
    RelatedTable,
    build_related_table,
    format_identity_name,
    render_identity_link,
    render_link,
    render_row_link,
    render_with_note,
)
from dmsweb.pages.caps import GRANT, capabilities, capabilities_do
from dmsweb.pages.templatetags.dms import badge, short_id, short_ids, time_ago
from dmsweb.pages.templatetags.panel import NOTHING
from node.actors.invocation import can_invoke
from node.admin import invoke_and_report
from node.models import Invitation
from node.pages.panel import render_in_admin
from node.pages.rules.formats import format_count, shorten_id

REVOKE = "/dms/cap/revoke"
PATHS_SHOWN = 3
# `parent` is empty if another site issued the parent, so only the document tells.
DELEGATED = Q(document__dms__has_key="chain")


@dataclass(frozen=True, slots=True)
class ChainLink:
    """A step of a delegation chain: a name, and the token that it received if this site has issued that."""

    name: str
    token: Token | None = None


@dataclass(frozen=True, slots=True)
class TokenDetails:
    """The computed data of a token. `delegates` names the holders of the tokens that end with it."""

    state: TokenState
    void_reason: str
    issuer: Identity | None
    role: str
    chain: list[ChainLink]
    delegates: list[str]
    invitation: Invitation | None


def _select_unexpired_tokens() -> QuerySet[Token]:
    return Token.objects.filter(revoked_at=None, expires_at__gt=timezone.now())


def _list_void_ids() -> list[int]:
    now, revoked = timezone.now(), get_site_context().anchors.revoked
    delegated = _select_unexpired_tokens().filter(DELEGATED)
    return [
        token.pk for token in delegated if compute_token_state(token, now, (), revoked)[0] is TokenState.VOID
    ]


def select_valid_tokens() -> QuerySet[Token]:
    """Return the tokens that are in force, with their whole chain."""
    return _select_unexpired_tokens().exclude(pk__in=_list_void_ids())


def _collect_delegates(token: Token, children: Mapping[int | None, list[Token]]) -> set[str]:
    names: set[str] = set()
    for child in children.get(token.pk, ()):
        names |= {format_identity_name(child.owner), *_collect_delegates(child, children)}
    return names


def _summarize_paths(token: Token) -> str:
    shown = short_ids(", ".join(token.capabilities[:PATHS_SHOWN]))
    hidden_count = len(token.capabilities) - PATHS_SHOWN
    return f"{shown} and {hidden_count} more" if hidden_count > 0 else shown


class TokenStateFilter(ChoiceFilter):
    """Filters by whether a token works."""

    title = parameter_name = "state"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the states. A token that ends soon is still in force."""
        return [
            (state.value, state.capitalize()) for state in TokenState if state is not TokenState.ENDS_SOON
        ]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the tokens in the state."""
        if value == TokenState.REVOKED:
            return rows.exclude(revoked_at=None)
        if value == TokenState.EXPIRED:
            return rows.filter(revoked_at=None, expires_at__lte=timezone.now())
        if value == TokenState.VOID:
            return rows.filter(pk__in=_list_void_ids())
        return rows.filter(pk__in=select_valid_tokens())


class IssuerFilter(ChoiceFilter):
    """Filters by who signed a token."""

    title = parameter_name = "issuer"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the issuers, by name where they have one."""
        names = {did: shorten_id(did) for did in Token.objects.values_list("issuer", flat=True).distinct()}
        names |= {
            issuer.did: format_identity_name(issuer)
            for issuer in Identity.objects.filter(did__in=list(names))
        }
        return sorted(names.items(), key=lambda choice: choice[1])

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the tokens of the issuer."""
        return rows.filter(issuer=value)


class SubjectFilter(RelatedFilter):
    """Filters by who holds a token."""

    title = "subject"
    parameter_name = "owner"
    model = Identity

    def list_likely_rows(self) -> Iterable[Identity]:
        """Return the holders of unexpired tokens."""
        return Identity.objects.filter(pk__in=_select_unexpired_tokens().values("owner")).order_by("name")


class CapabilityFilter(ChoiceFilter):
    """Filters by what a token allows."""

    title = parameter_name = "capability"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the paths of grants. Invoke tokens would add a path for each deployment."""
        grants = Token.objects.filter(action="delegate").values_list("capabilities", flat=True).distinct()
        return [(path, short_ids(path)) for path in sorted({path for paths in grants for path in paths})]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the tokens with the path, or with one above it, which includes it."""
        condition = Q()
        for path in (value, *PurePosixPath(value).parents):
            condition |= Q(capabilities__icontains=f'"{path}"')
        return rows.filter(condition)


class ExpiryFilter(ChoiceFilter):
    """Finds the tokens that are about to expire."""

    title = parameter_name = "expiry"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return numbers of days."""
        return [(str(days), f"Within {format_count(days, 'day')}") for days in (1, 7, 30, 90)]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the tokens that expire within these days."""
        now = timezone.now()
        expiring = Q(expires_at__range=(now, now + timedelta(days=int(value))))
        invited = Q(subject__in=Invitation.objects.filter(expiring).values("did"))
        return rows.filter(expiring | invited, revoked_at=None)


class ChainFilter(ChoiceFilter):
    """Filters by whether a token rests on another."""

    title = parameter_name = "chain"

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return both kinds."""
        return [("direct", "Granted directly"), ("delegated", "Delegated")]

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the tokens of the kind."""
        return rows.filter(DELEGATED if value == "delegated" else ~DELEGATED)


@admin.register(Token)
class TokenAdmin(DetailedAdmin[TokenDetails]):
    """The capability tokens that were issued here. Behaviors grant and revoke them."""

    list_display = ["number", "issuer_link", "subject_link", "paths", "state", "expiry", "chain", "links"]
    list_filter = [
        TokenStateFilter,
        IssuerFilter,
        SubjectFilter,
        CapabilityFilter,
        ExpiryFilter,
        ChainFilter,
        "action",
    ]
    list_select_related = ["owner"]
    search_fields = ["subject", "issuer", "owner__name", "capabilities"]
    search_help_text = "Name or path"
    fieldsets = [
        ("Token", {"fields": ["state", "subject_link", "issuer_link", "chain", "links"]}),
        ("Validity", {"fields": ["expiry", "created_at", "revoked_at"]}),
        ("Rights", {"fields": ["role", "action", "capabilities", "topics", "audience"]}),
        ("Signed document", {"fields": ["document"], "classes": ["collapse"]}),
    ]
    exclude = ["owner"]  # it is the subject
    help_texts = {
        "state": "A token is void if an earlier token of its chain has expired or was revoked.",
        "subject_link": "The person, site or key that holds the token.",
        "issuer_link": "The person or site that signed the token.",
        "chain": "The holders through which these rights have passed, beginning with the first issuer.",
        "role": "The role for which the token was issued, if any.",
    }
    change_list_template = "admin/tokens.html"
    actions = ["revoke"]
    action_warnings = {"revoke": "These tokens stop working at once. This cannot be undone."}

    def has_add_permission(self, request: HttpRequest) -> bool:
        """Return whether the person may grant capabilities."""
        return can_invoke(get_caller_identity(request), GRANT)

    def add_view(self, request: HttpRequest, form_url: str = "", extra_context: Any = None) -> HttpResponse:
        """Show the page of capabilities; its forms grant, check and revoke."""
        return render_in_admin(capabilities_do if request.method == "POST" else capabilities, request)

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Search the issuers' names, too. Every token matches the word UCAN."""
        for word in search_term.split():
            if word.lower() != "ucan":
                matches, _ = super().get_search_results(request, queryset, word)
                issuers = Identity.objects.filter(name__icontains=word).values("did")
                queryset = matches | queryset.filter(issuer__in=issuers)
        return queryset, False

    def load_details(self, rows: Sequence[Token]) -> list[TokenDetails]:
        """Return the details of each token. Its document has the whole chain, so depth costs no queries."""
        chains = [list(SignedToken.parse(row.document).iter_chain())[::-1] for row in rows]
        links = [link for chain in chains for link in chain]
        dids = {did for link in links for did in (link.issuer, link.subject)}
        identities = Identity.objects.in_bulk(dids, field_name="did")
        names = {did: shorten_id(did) for did in dids}
        names |= {did: format_identity_name(identity) for did, identity in identities.items()}
        stored = Token.objects.filter(
            subject__in=dids, nonce__in={split_token_key(link.key)[2] for link in links}
        )
        by_key = {(token.issuer, token.subject, token.nonce): token for token in stored.defer("document")}
        roles = dict(RoleHolding.objects.filter(token__in=rows).values_list("token", "role__name"))
        children: dict[int | None, list[Token]] = defaultdict(list)
        for child in (
            _select_unexpired_tokens().exclude(parent=None).select_related("owner").defer("document")
        ):
            children[child.parent_id].append(child)
        now, revoked = timezone.now(), get_site_context().anchors.revoked
        invitations = Invitation.objects.in_bulk({row.subject for row in rows}, field_name="did")
        expiring_ids = {token.pk for token in list_expiring_grants(now)}
        return [
            TokenDetails(
                *compute_token_state(row, now, expiring_ids, revoked),
                issuer=identities.get(row.issuer),
                role=roles.get(row.pk, ""),
                chain=[
                    ChainLink(names[chain[0].issuer]),
                    *(
                        ChainLink(names[link.subject], by_key.get(split_token_key(link.key)))
                        for link in chain
                    ),
                ],
                delegates=sorted(_collect_delegates(row, children)),
                invitation=invitations.get(row.subject),
            )
            for row, chain in zip(rows, chains, strict=True)
        ]

    def describe_row(self, row: Token) -> str:
        """Say who loses what with the token."""
        details = self.get_details(row)
        rights = f"the role {details.role}" if details.role else _summarize_paths(row)
        text = f"Token {row.pk} of {format_identity_name(row.owner)} for {rights}"
        if details.delegates:
            text += f", and what was delegated from it to {', '.join(details.delegates)}"
        return text

    def format_title(self, row: Token) -> str:
        """Name the token with its holder and role."""
        role = self.get_details(row).role
        title = f"Token {row.pk} of {format_identity_name(row.owner)}"
        return f"{title}, for the role {role}" if role else title

    def list_row_actions(self, row: Token) -> Iterable[str]:
        """Offer to revoke a token that still works."""
        return (
            ["revoke"] if self.get_details(row).state in (TokenState.IN_FORCE, TokenState.ENDS_SOON) else []
        )

    def list_related_tables(self, row: Token) -> Iterable[RelatedTable]:
        """Return the tokens that were delegated from this one, and the holder's other tokens."""
        yield build_related_table(
            "Delegated from this token",
            row.children.select_related("owner"),
            ["number", "subject_link", "paths", "state", "expiry"],
        )
        yield build_related_table(
            "Other tokens of the holder",
            _select_unexpired_tokens().filter(owner=row.owner).exclude(pk=row.pk),
            ["number", "issuer_link", "paths", "state", "expiry"],
            reverse("admin:capabilities_token_changelist", query={"owner": row.owner_id}),
        )

    @admin.display
    def role(self, token: Token) -> str:
        """The role that gives its paths."""
        return self.get_details(token).role or NOTHING

    @admin.display(description="token", ordering="pk")
    def number(self, token: Token) -> str:
        """The id by which commands name it."""
        return f"Token {token.pk}"

    @admin.display(description="issuer")
    def issuer_link(self, token: Token) -> str:
        """The signer."""
        issuer = self.get_details(token).issuer
        return render_identity_link(issuer) if issuer else token.context or short_id(token.issuer, "DID")

    @admin.display(description="subject", ordering="owner__name")
    def subject_link(self, token: Token) -> str:
        """The holder."""
        return render_identity_link(token.owner)

    @admin.display(description="capabilities")
    def paths(self, token: Token) -> str:
        """The first paths, and the role that gives them."""
        role = self.get_details(token).role
        return render_with_note(f"Role {role}", _summarize_paths(token)) if role else _summarize_paths(token)

    @admin.display
    def state(self, token: Token) -> str:
        """Whether it works, and why not."""
        details = self.get_details(token)
        return render_with_note(badge(details.state), details.void_reason)

    @admin.display(ordering="expires_at")
    def expiry(self, token: Token) -> str:
        """When it stops working. An invitation's token lasts longer, but only to explain the refusal."""
        if token.revoked_at:
            return NOTHING
        if invitation := self.get_details(token).invitation:
            return render_with_note(time_ago(invitation.expires_at), f"invitation: {invitation.state}")
        return time_ago(token.expires_at)

    @admin.display(description="delegation chain")
    def chain(self, token: Token) -> str:
        """The way from the first issuer to the holder. Each name leads to the token that it received."""
        steps = [
            (render_row_link(link.token, link.name) if link.token else link.name,)
            for link in self.get_details(token).chain
        ]
        return format_html('<span class="panel-chain">{}</span>', format_html_join(" → ", "{}", steps))

    @admin.display(description="go to")
    def links(self, token: Token) -> str:
        """A link to its tree in the dashboard, whose search looks at the top of each tree."""
        top = next((link.token for link in self.get_details(token).chain if link.token), token)
        return render_link(reverse("capabilities", query={"q": top.subject, "past": "1"}), "Dashboard")

    @admin.action(description="Revoke")
    def revoke(self, request: HttpRequest, rows: QuerySet[Token]) -> None:
        """Revoke the chosen tokens, and with them those that rest on them."""
        for row in rows:
            invoke_and_report(request, REVOKE, {"ID": row.pk}, f"The token of {row.owner}", "is revoked")
