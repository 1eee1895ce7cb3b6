"""The behavior with which a guest account ends its own agreement. The lender uses those of peers."""

from capabilities.rules.refusal import Refusal
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.guests.agreement_selectors import query_guest_agreements
from node.guests.agreements import end_guest_agreement


@behavior("/dms/me/leave", request=Empty, response=Empty, changes=True, audit="leave this site")
def leave_site(call: Call, request: Empty) -> Empty:
    """End the agreement of your guest account. Your work stops, and you can only fetch its results and logs."""
    agreement = query_guest_agreements().filter(identity=call.invoker).first()
    if agreement is None:
        detail = f"{call.invoker} is not a guest account, and has no agreement to end"
        raise Refusal("not_a_guest", detail, status=409, hint="an administrator can disable your account")
    end_guest_agreement(agreement, call.now, by=call.invoker)
    return Empty()
