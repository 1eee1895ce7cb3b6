"""Behaviors with which a site announces its shutdown, and hears of that of another."""

from deployments.remote.goodbye_messages import GoodbyeResponse
from deployments.remote.services.goodbye import GOODBYE, announce_shutdown, record_goodbye
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty


@behavior(
    "/dms/node/onboarding/goodbye",
    request=Empty,
    response=GoodbyeResponse,
    changes=True,
    audit="announce a shutdown",
)
def say_goodbye(call: Call, request: Empty) -> GoodbyeResponse:
    """Tell other sites that this one is about to shut down, and return what keeps running. It stops nothing."""
    return announce_shutdown(call.invoker, call.now)


@behavior(GOODBYE, request=Empty, response=Empty)
def receive_goodbye(call: Call, request: Empty) -> Empty:
    """Say that the sending site shuts down, so that it shows as offline at once. Leases stay as they are."""
    record_goodbye(call.invoker.did, call.now)
    return Empty()
