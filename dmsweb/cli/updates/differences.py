"""Prints the difference between two versions, and the plan of a change."""

from collections.abc import Iterator

from deployments.statements.groups import format_subject
from dmsweb.cli.deployments.show import format_reason_sentence
from dmsweb.client import answers

SIGNS = {"stays": "=", "changes": "~", "comes": "+", "goes": "-"}
REASONS_SHOWN = 10


def has_changes(difference: answers.Difference) -> bool:
    """Return whether the two versions differ."""
    return bool(difference["others"]) or any(
        allocation["fate"] != "stays" or allocation["members"] or allocation["gap"]
        for allocation in difference["allocations"]
    )


def format_difference_lines(difference: answers.Difference) -> Iterator[str]:
    """Yield a line for each allocation that differs, with its causes below it, and one for all that stay."""
    untouched = []
    for allocation in difference["allocations"]:
        if allocation["fate"] == "stays" and not (allocation["members"] or allocation["gap"]):
            untouched.append(allocation["name"])
            continue
        yield f"{SIGNS[allocation['fate']]} {allocation['name']} {allocation['fate']}"
        yield from (
            f"    {text}"
            for text in (*map(_format_field_change, allocation["members"]), *allocation["causes"])
        )
        if allocation["gap"]:
            yield f"    down for a moment: {'; '.join(filter(None, (allocation['gap'], allocation['hint'])))}"
    if untouched:
        yield f"= {', '.join(untouched)} {'stays' if len(untouched) == 1 else 'stay'}"
    yield from (f"~ {_format_field_change(change)}" for change in difference["others"])


def _format_field_change(change: answers.Member) -> str:
    path, before, after = change["path"], change.get("before"), change.get("after")
    if before is None or after is None:
        return f"{path}: {'added' if before is None else 'removed'}, {_format_value(after or before or '')}"
    # Both are hidden, or differ beyond what is shown.
    return (
        f"{path}: changed"
        if before == after
        else f"{path}: {_format_value(before)} -> {_format_value(after)}"
    )


def _format_value(text: str) -> str:
    return text or '""'


def format_change_plan(plan: answers.ChangePlanResponse) -> Iterator[str]:
    """Yield what a change would do and meet."""
    if not (base := plan.get("Base")):
        yield f"{plan['Name']} is new"
    elif not plan["Changed"]:
        yield f"nothing has changed: {plan['Name']} stays at version {base['number']}"
    else:
        back = f", back to version {plan['To']}" if "To" in plan else ""
        yield f"{plan['Name']}: from version {base['number']} by {base['author_name']}{back}"
    if plan["Changed"]:
        yield from format_difference_lines(plan["Difference"])
        if plan["Stays"]:
            yield f"it keeps: {'; '.join(plan['Stays'])}"
    yield from plan["Notes"]
    before, after = plan["PriceBefore"]["words"], plan["PriceAfter"]["words"]
    if not plan["Fits"]:
        yield "it does not fit now:"
        for reason in plan["Reasons"][:REASONS_SHOWN]:
            yield (
                f"    {' '.join(filter(None, (reason.get('peer'), format_subject(reason.get('subject', '')))))}: "
                f"{format_reason_sentence(reason)}"
            )
    elif plan["Changed"]:
        yield "it fits"
        if before != after and base:
            yield f"price: {before or 'none'} -> {after or 'none'}"
        elif after:
            yield f"price: {after}"
