"""The behavior that cleans up after a guest. Its path lies beside those of lending."""

from deployments.guests.leftovers import describe_leftovers, remove_leftovers
from deployments.lending.guests import require_former_guest
from deployments.lending.messages import Leftovers, LendingCleanRequest
from node.actors.registry import Call, behavior
from node.actors.rules.phrases import ConditionalPhrase

CLEAN = "/dms/node/onboarding/lending/clean"


@behavior(
    CLEAN,
    request=LendingCleanRequest,
    response=Leftovers,
    changes=True,
    audit=ConditionalPhrase(
        "DryRun", False, "list what {Site:site} has left", "remove what {Site:site} has left"
    ),
)
def clean_up_after_guest(call: Call, request: LendingCleanRequest) -> Leftovers:
    """Remove all that a guest whose agreement has ended has left on this site's machines, and return its names."""
    guest = require_former_guest(request.site)
    leftovers = describe_leftovers(guest)
    if not request.dry_run:
        remove_leftovers(guest, call.invoker)
    return leftovers
