"""The wish for an instance on its way to a provider. It only moves on, so a late or repeated message undoes nothing."""

from typing import Final

from deployments.rules.states import ALLOCATION_TERMINAL, Desired

DESIRED_ORDER: Final = tuple(Desired)


def choose_desired_to_send(desired: Desired, status: str) -> Desired:
    """Return what the orchestrator asks for. What has ended as far as it knows must not run there."""
    return Desired.STOP if status in ALLOCATION_TERMINAL else desired


def merge_received_desired(stored: Desired, status: str, sent: Desired | None) -> Desired | None:
    """Return the provider's new wish for an instance; None if it keeps its wish. What is not `sent` is retired."""
    desired = sent or Desired.RETIRE
    moves_on = DESIRED_ORDER.index(desired) > DESIRED_ORDER.index(stored)
    return desired if moves_on and (sent is None or status not in ALLOCATION_TERMINAL) else None


def needs_another_attempt(stored: Desired, attempt: int, sent: Desired, desired_attempt: int) -> bool:
    """Say whether the provider owes another attempt of an instance. What it has retired stays so."""
    return sent is Desired.RUN and desired_attempt > attempt and stored is not Desired.RETIRE
