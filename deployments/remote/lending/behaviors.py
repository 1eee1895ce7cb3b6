"""Behaviors that show and pause lending. Their paths lie below onboarding: who makes an offer may also pause it."""

from __future__ import annotations

from deployments.remote.lending.messages import LendingPauseRequest, LendingResponse
from deployments.remote.lending.selectors import lending_of
from deployments.remote.lending.services import lending_pause
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.actors.rules.phrases import Either

STATUS = "/dms/node/onboarding/lending/status"
PAUSE = "/dms/node/onboarding/lending/pause"


@behavior(STATUS, request=Empty, response=LendingResponse)
def lending_status(call: Call, request: Empty) -> LendingResponse:
    """Return what runs on this site's machines for other sites, against what the machines offer."""
    return lending_of(call.invoker)


@behavior(
    PAUSE,
    request=LendingPauseRequest,
    response=LendingResponse,
    changes=True,
    audit=Either("Pause", True, "pause lending", "resume lending"),
)
def lending_paused(call: Call, request: LendingPauseRequest) -> LendingResponse:
    """Take no new work from other sites, or take it again. What runs goes on, and own people are not affected."""
    lending_pause(call.invoker, paused=request.pause)
    return lending_of(call.invoker)
