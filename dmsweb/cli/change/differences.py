"""Prints the difference between two versions, and the plan of a change."""

from __future__ import annotations

from collections.abc import Iterator

from dmsweb.cli.common import answers
from dmsweb.cli.deployment.show import sentence

SIGNS = {"stays": "=", "changes": "~", "comes": "+", "goes": "-"}
REASONS_SHOWN = 10


def difference_lines(difference: answers.Difference) -> Iterator[str]:
    """Yield a line for each allocation that differs, with its causes below it, and one for all that stay."""
    untouched = []
    for one in difference["allocations"]:
        if one["fate"] == "stays" and not (one["members"] or one["gap"]):
            untouched.append(one["name"])
            continue
        yield f"{SIGNS[one['fate']]} {one['name']} {one['fate']}"
        yield from (f"    {text}" for text in (*map(_member, one["members"]), *one["causes"]))
        if one["gap"]:
            yield f"    down for a moment: {'; '.join(filter(None, (one['gap'], one['hint'])))}"
    if untouched:
        yield f"= {', '.join(untouched)} {'stays' if len(untouched) == 1 else 'stay'}"
    yield from (f"~ {_member(one)}" for one in difference["others"])


def _member(member: answers.Member) -> str:
    path, before, after = member["path"], member.get("before"), member.get("after")
    if before is None or after is None:
        return f"{path}: {'added' if before is None else 'removed'}, {_value(after or before or '')}"
    # Both are hidden, or differ beyond what is shown.
    return f"{path}: changed" if before == after else f"{path}: {_value(before)} -> {_value(after)}"


def _value(text: str) -> str:
    return text or '""'


def plan_lines(plan: answers.ChangePlanResponse) -> Iterator[str]:
    """Yield what a change would do and meet."""
    if not (base := plan.get("Base")):
        yield f"{plan['Name']} is new"
    elif not plan["Changed"]:
        yield f"nothing has changed: {plan['Name']} stays at version {base['number']}"
    else:
        back = f", back to version {plan['To']}" if "To" in plan else ""
        yield f"{plan['Name']}: from version {base['number']} by {base['author_name']}{back}"
    if plan["Changed"]:
        yield from difference_lines(plan["Difference"])
        if plan["Stays"]:
            yield f"it keeps: {'; '.join(plan['Stays'])}"
    yield from plan["Notes"]
    before, after = plan["PriceBefore"]["words"], plan["PriceAfter"]["words"]
    if not plan["Fits"]:
        yield "it does not fit now:"
        for one in plan["Reasons"][:REASONS_SHOWN]:
            yield f"    {' '.join(filter(None, (one.get('peer'), one.get('subject'))))}: {sentence(one)}"
    elif plan["Changed"]:
        yield "it fits"
        if before != after and base:
            yield f"price: {before or 'none'} -> {after or 'none'}"
        elif after:
            yield f"price: {after}"
