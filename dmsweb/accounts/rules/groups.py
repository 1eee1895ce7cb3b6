"""Which role and teams follow from a person's groups at the identity provider (`DMS_OIDC_GROUPS`)."""

from collections.abc import Container, Iterable
from dataclasses import dataclass
from typing import Any, Final

from capabilities.people.rules import VIEWER

EVERYBODY: Final = "*"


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
