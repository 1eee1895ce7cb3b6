"""A member as a row, and its state at a moment, which is computed from timestamps and never stored.

Times are seconds of the observer's clock, which may be any clock that does not go back.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from capabilities.config.numbers import NUMBERS
from node.network.claims import MemberClaim, MemberState


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipConfig:
    """How often members probe each other and pass on news; see `capabilities.config.numbers`."""

    probe_s: float = NUMBERS.member_probe_s
    probe_timeout_s: float = NUMBERS.member_probe_timeout_s
    tries: int = NUMBERS.member_probe_tries
    relays: int = NUMBERS.member_probe_relays
    gossip_s: float = NUMBERS.member_gossip_s
    eager_s: float = NUMBERS.member_eager_s
    fanout: int = NUMBERS.member_gossip_fanout
    claim_sends: int = NUMBERS.member_claim_sends
    claims_max: int = NUMBERS.member_claims_max
    rumours_max: int = NUMBERS.member_rumours_max
    suspicion_factor: float = NUMBERS.member_suspicion_factor
    suspicion_max_factor: float = NUMBERS.member_suspicion_max_factor
    confirmations: int = NUMBERS.member_confirmations
    health_max: int = NUMBERS.member_health_max
    sync_s: float = NUMBERS.member_sync_s
    sync_soon_s: float = NUMBERS.member_sync_soon_s
    heal_s: float = NUMBERS.member_heal_s
    sought: int = NUMBERS.member_sought_max
    view: int = NUMBERS.p2p_wanted_max
    view_tries: int = NUMBERS.member_view_tries
    view_look_s: float = NUMBERS.member_view_look_s
    view_patience_s: float = NUMBERS.member_view_patience_s
    view_swap_s: float = NUMBERS.member_view_swap_s
    join_retry_s: float = NUMBERS.member_join_retry_s
    gone_kept_s: float = NUMBERS.member_gone_kept_s
    members_max: int = NUMBERS.members_max


@dataclass(frozen=True, slots=True)
class RosterMember:
    """One member as this node knows it. `since`: when this node began to hold the state. `evidence`: why it holds
    it, in words. `seen`: when a message last came directly from the member. `rtt_s`: round-trip time of the last
    answered probe. `forgiven_s`: for how long of a suspicion this node did not listen itself. `confirmed`: others say
    that the member is gone, which leaves it the time of the shortest suspicion."""

    claim: MemberClaim
    since: float
    evidence: str
    seen: float | None = None
    rtt_s: float | None = None
    forgiven_s: float = 0.0
    confirmed: bool = False

    @property
    def id(self) -> str:
        return self.claim.id


def compute_suspicion_timeout_s(
    pace: MembershipConfig, members: int, observers: int, health: int = 0
) -> float:
    """Return how long a suspicion lasts before its member counts as gone.

    The time grows with the logarithm of the number of members, as does the time in which the suspicion reaches the
    member and the refutation comes back. It begins long, and longer the worse this node's own `health` is. Each
    further observer shortens it: what others observe too is not this node's fault.
    """
    min_s = pace.suspicion_factor * max(1.0, math.log10(max(1, members))) * pace.probe_s
    max_s = min_s * pace.suspicion_max_factor
    needed = min(pace.confirmations, max(0, members - 2))
    further = min(max(0, observers - 1), needed)
    part = 1.0 if needed == 0 else math.log(further + 1) / math.log(needed + 1)
    return min_s + (max_s * (1 + health) - min_s) * (1.0 - part)


def compute_min_suspicion_s(pace: MembershipConfig, members: int) -> float:
    """Return the time that every suspected member has to refute, whatever others say."""
    return compute_suspicion_timeout_s(pace, members, members)


def compute_suspicion_deadline(
    member: RosterMember, pace: MembershipConfig, members: int, health: int = 0
) -> float:
    """Return when a suspected member counts as gone. Time in which this node did not listen itself does not count."""
    lasts_s = compute_suspicion_timeout_s(
        pace, members, members if member.confirmed else len(member.claim.by), health
    )
    # A member heard from since the suspicion began gets its full time again.
    since = member.since if member.seen is None else max(member.since, member.seen)
    return since + member.forgiven_s + lasts_s


def compute_member_state(
    member: RosterMember, now: float, pace: MembershipConfig, members: int, health: int = 0
) -> MemberState:
    """Return the state of the member at `now`."""
    state = member.claim.state
    if state is MemberState.SUSPECTED and now >= compute_suspicion_deadline(member, pace, members, health):
        return MemberState.GONE
    return state
