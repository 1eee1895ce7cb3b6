"""Checks an identity provider's claims about a person, and derives a role and teams from their groups."""

import hashlib
from collections.abc import Container, Iterable
from dataclasses import dataclass
from hmac import compare_digest
from typing import Any, Final

import jwt

from capabilities.config.numbers import NUMBERS
from capabilities.people.rules import VIEWER
from dmsweb.accounts.rules.discovery import UntrustedProviderError

# Neither "none" nor symmetric algorithms: otherwise the client secret, or a public key used as one, could sign.
ALLOWED_ALGORITHMS = (
    "RS256",
    "RS384",
    "RS512",
    "PS256",
    "PS384",
    "PS512",
    "ES256",
    "ES384",
    "ES512",
    "EdDSA",
)

LOGOUT = "http://schemas.openid.net/event/backchannel-logout"

EVERYBODY: Final = "*"


def derive_login_nonce(verifier: str) -> str:
    """Return the nonce of a login, derived from its PKCE verifier, which only the browser's session has."""
    return hashlib.sha256(b"dms oidc nonce:" + verifier.encode()).hexdigest()


def verify_id_token(id_token: Any, keys: Any, *, issuer: str, client: str, nonce: str) -> dict[str, Any]:
    """Return the claims of an ID token.

    Raise UntrustedProviderError unless one of `keys` signed it for this site and login.
    """
    claims = _decode_signed_token(
        id_token, keys, issuer=issuer, client=client, needed=("iss", "aud", "exp", "iat", "sub")
    )
    parties = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
    if (len(parties) > 1 or "azp" in claims) and claims.get("azp") != client:
        raise UntrustedProviderError("its ID token is for another site")
    if not compare_digest(str(claims.get("nonce", "")).encode(), nonce.encode()):
        raise UntrustedProviderError("its ID token belongs to another login")
    return claims


def verify_logout_token(logout_token: Any, keys: Any, *, issuer: str, client: str) -> tuple[str, str]:
    """Return the person and the login at the provider that a logout token ends; either may be empty.

    https://openid.net/specs/openid-connect-backchannel-1_0.html#Validation
    """
    claims = _decode_signed_token(
        logout_token, keys, issuer=issuer, client=client, needed=("iss", "aud", "exp", "iat", "jti")
    )
    events = claims.get("events")
    # Without these checks, an ID token would end a login.
    if not isinstance(events, dict) or LOGOUT not in events or "nonce" in claims:
        raise UntrustedProviderError("its token is not about a logout")
    sub, sid = (claims.get(name, "") for name in ("sub", "sid"))
    if not isinstance(sub, str) or not isinstance(sid, str) or not (sub or sid):
        raise UntrustedProviderError("its logout token names nobody")
    return sub, sid


def _decode_signed_token(
    token: Any, keys: Any, *, issuer: str, client: str, needed: tuple[str, ...]
) -> dict[str, Any]:
    if not isinstance(token, str) or not token:
        raise UntrustedProviderError("it sent no ID token")
    try:
        header = jwt.get_unverified_header(token)
        algorithm = header.get("alg")
        if algorithm not in ALLOWED_ALGORITHMS:
            raise UntrustedProviderError(
                f"its ID token is signed with {str(algorithm)[:20]}, which is not accepted here"
            )
        claims: dict[str, Any] = jwt.decode(
            token,
            key=jwt.Key.load(_select_signing_key(keys, header.get("kid")), algorithm),
            algorithms=[algorithm],
            issuer=issuer,
            audience=client,
            leeway=NUMBERS.oidc_clock_leeway_s,
            options={"require": list(needed)},
        )
    except jwt.InvalidIssuerError:
        raise UntrustedProviderError("its ID token was issued by somebody else") from None
    except jwt.InvalidAudienceError:
        raise UntrustedProviderError("its ID token is for another site") from None
    except jwt.ExpiredSignatureError, jwt.ImmatureSignatureError:
        raise UntrustedProviderError(
            "its ID token is not valid now: its clock or the clock of this site is wrong"
        ) from None
    except jwt.InvalidSignatureError:
        raise UntrustedProviderError("the signature of its ID token is wrong") from None
    except (jwt.PyJWTError, TypeError, ValueError) as error:
        raise UntrustedProviderError(f"its ID token cannot be read ({error})") from None
    return claims


def validate_userinfo(claims: dict[str, Any], userinfo: Any) -> dict[str, Any]:
    """Return what the provider says about the person.

    Raise UntrustedProviderError if the ID token names another person.
    """
    if not isinstance(userinfo, dict) or userinfo.get("sub") != claims["sub"]:
        raise UntrustedProviderError("it describes another person than the one who logged in")
    return userinfo


def has_signing_key(token: str, keys: Any) -> bool:
    """Say whether `keys` has the key that a token names. A token that cannot be read needs no other keys."""
    try:
        _select_signing_key(keys, jwt.get_unverified_header(token).get("kid"))
    except UntrustedProviderError:
        return False
    except jwt.PyJWTError, TypeError, ValueError:
        return True
    return True


def _select_signing_key(keys: Any, kid: Any) -> Any:
    if not isinstance(keys, dict):
        raise UntrustedProviderError("its keys are not a JSON object")
    usable = [key for key in jwt.PyJWKSet.from_dict(keys).keys if key.public_key_use != "enc"]
    matching_keys = [key for key in usable if kid is None or key.key_id == kid]
    if not matching_keys or (kid is None and len(matching_keys) > 1):
        raise UntrustedProviderError("it does not publish the key that signed its ID token")
    return matching_keys[0].key


@dataclass(frozen=True, slots=True)
class GroupRule:
    """Members of `group` get `role`: on the site, or in `team` (`ORGANISATION/TEAM`) if that is not empty."""

    group: str
    role: str
    team: str = ""


def parse_group_rules(text: str) -> tuple[GroupRule, ...]:
    """Parse `GROUP=ROLE` and `GROUP=ORGANISATION/TEAM:ROLE`, separated by semicolons. Raise ValueError for others."""
    rules = []
    for entry in filter(None, map(str.strip, text.split(";"))):
        # A group's name may contain the equals sign, such as that of a directory: cn=staff,dc=example.
        group, _, target = (part.strip() for part in entry.rpartition("="))
        team, _, role = target.rpartition(":") if ":" in target else (target, "", VIEWER)
        if "/" not in target:
            team, role = "", target
        if not group or not role or (team and team.count("/") != 1):
            raise ValueError(
                f"DMS_OIDC_GROUPS: {entry!r} is neither GROUP=ROLE nor GROUP=ORGANISATION/TEAM:ROLE"
            )
        rules.append(GroupRule(group, role, team))
    return tuple(rules)


def extract_groups(provider_data: dict[str, Any], claim: str) -> frozenset[str] | None:
    """Return the groups that the provider names, in the ID token or among what it says about the person.

    Many providers leave the claim out for a person without groups. None means that the claim is unreadable, or only
    refers to the groups.
    """
    parts = [provider_data.get(part, {}) for part in ("userinfo", "id_token")]
    claim_values = [part[claim] for part in parts if part.get(claim) is not None]
    for value in claim_values:
        names = [value] if isinstance(value, str) else value
        if isinstance(names, list) and all(isinstance(name, str) for name in names):
            return frozenset(names)
    if not claim_values and not any(_is_distributed_claim(part, claim) for part in parts):
        return frozenset()
    return None


def _is_distributed_claim(claims: dict[str, Any], claim: str) -> bool:
    """Say whether the provider only refers to the groups, as Microsoft Entra does when they are too many."""
    names = claims.get("_claim_names")
    return bool(claims.get("hasgroups")) or (isinstance(names, dict) and claim in names)


def resolve_site_role(rules: Iterable[GroupRule], groups: frozenset[str]) -> str | None:
    """Return the role on the site: that of the first rule that fits, or the least one. None: no rule is about it."""
    site_rules = [rule for rule in rules if not rule.team]
    if not site_rules:
        return None
    return next((rule.role for rule in site_rules if _matches_groups(rule, groups)), VIEWER)


def resolve_team_roles(rules: Iterable[GroupRule], groups: frozenset[str]) -> dict[str, str | None]:
    """Return the role in each team that the rules name; None where the person does not belong."""
    role_by_team: dict[str, str | None] = {}
    for rule in rules:
        if rule.team and role_by_team.get(rule.team) is None:
            role_by_team[rule.team] = rule.role if _matches_groups(rule, groups) else None
    return role_by_team


def select_fallback_rules(rules: Iterable[GroupRule], role: str, teams: Container[str]) -> list[GroupRule]:
    """Return the rules that may apply to a person with this role and these teams, whose groups are unknown.

    These are the rules for everybody, where they take nothing away that a group or an administrator may have given.
    """
    applicable: list[GroupRule] = []
    can_promote = role in ("", VIEWER)
    for rule in rules:
        if rule.group != EVERYBODY:
            # The person may be a viewer because this rule holds their group down.
            can_promote = can_promote and bool(rule.team or rule.role != VIEWER)
        elif rule.team not in teams if rule.team else can_promote:
            applicable.append(rule)
    return applicable


def _matches_groups(rule: GroupRule, groups: frozenset[str]) -> bool:
    return rule.group == EVERYBODY or rule.group in groups
