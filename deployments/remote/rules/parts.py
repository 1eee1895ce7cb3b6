"""The life of a part, from its first commit to its end. Changes in between only raise its generation."""

from collections.abc import Mapping
from typing import Final

from deployments.rules.reasons import ReasonLine, fill_reason_fields
from deployments.rules.states import Desired, PartState

# The member of a part's problem that says that its site has refused the wanted part for lack of a right.
FORBIDDEN: Final = "forbidden"


def starts_new_work(state: PartState, desired: Desired) -> bool:
    """Say whether a wish asks something of a site that runs nothing. Its silence counts from then."""
    return desired in (Desired.HOLD, Desired.STANDBY, Desired.RUN) and state is not PartState.ALLOCATED


def derive_requested_part_state(state: PartState, desired: Desired) -> PartState:
    """Return the state of a part after a wish for some of its instances."""
    if not starts_new_work(state, desired) or state is PartState.ALLOCATING:
        return state
    if desired is Desired.STANDBY:
        return PartState.COMMITTED
    return PartState.WANTED if desired is Desired.HOLD else PartState.ALLOCATING


def derive_confirmed_part_state(state: PartState) -> PartState:
    """Return the state of a part whose site has reached its generation."""
    next_states = {PartState.WANTED: PartState.COMMITTED, PartState.ALLOCATING: PartState.ALLOCATED}
    return next_states.get(state, state)


def parse_refusal_reasons(problem: Mapping[str, object], site: str) -> tuple[ReasonLine, ...]:
    """Return why the site with this name did not keep its bid, from its problem document."""
    errors = problem.get("errors")
    if not isinstance(errors, list) or not errors:
        errors = [{"check": "commit", "message": problem.get("detail", "")}] if problem else []
    subject = {"subject": str(problem.get("nodes", ""))}
    texts = (
        {str(key): str(value) for key, value in error.items()} for error in errors if isinstance(error, dict)
    )
    return tuple(fill_reason_fields(subject | error | {"peer": site}) for error in texts)
