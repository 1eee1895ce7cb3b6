"""Updates of the member table by claims, with rules that limit what a liar can do.

* No member is gone by hearsay. Another node's "gone" counts as one more observer of a suspicion, and a member that
  answers always has the time of the shortest suspicion to refute.
* A higher incarnation counts only with the member's own proof. So nobody else can raise it out of the member's reach,
  say that the member leaves, or change its address.
* New claims are passed on, known ones are not.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from node.network.claims import PRESENT_STATES, MemberClaim, MemberState, is_newer_claim, merge_claims
from node.network.members import MembershipConfig, RosterMember, compute_member_state, compute_min_suspicion_s
from node.network.probing import LocalHealth
from node.network.roster import Roster
from node.network.rumours import Rumours

ClaimVerifier = Callable[[MemberClaim], bool]
ClaimSigner = Callable[[MemberClaim], str]


class MembershipState:
    """The member table, the news to pass on, and this node's claim about itself (`me`)."""

    def __init__(
        self,
        me: MemberClaim,
        roster: Roster,
        pace: MembershipConfig,
        sign: ClaimSigner | None = None,
        verify: ClaimVerifier | None = None,
    ) -> None:
        self.pace, self.roster = pace, roster
        self.health = LocalHealth(pace.health_max)
        self.rumours = Rumours(pace.claim_sends, pace.rumours_max)
        self._sign, self._verify = sign, verify
        self.me = self._sign_claim(me)
        self.news = 0

    @property
    def member_count(self) -> int:
        """The number of members that are there, including this node."""
        return self.roster.there + 1

    def announce(self, state: MemberState = MemberState.ALIVE, address: str = "") -> None:
        """Announce, in a higher incarnation, that this node is there or leaves. `address`: its new address."""
        fresh = replace(self.me, incarnation=self.me.incarnation + 1, state=state, proof="")
        self.me = self._sign_claim(replace(fresh, address=address or self.me.address))
        self.spread_claim(self.me)

    def _sign_claim(self, me: MemberClaim) -> MemberClaim:
        return replace(me, proof=self._sign(me)) if self._sign is not None else me

    def spread_claim(self, claim: MemberClaim) -> None:
        """Pass a claim on to others."""
        self.rumours.add(claim)
        self.news += 1

    def is_credible(self, claim: MemberClaim, current: MemberClaim | None) -> bool:
        """Say whether a claim may be believed: a new incarnation needs the member's own proof."""
        if current is not None and claim.incarnation <= current.incarnation:
            # A member leaves with a new incarnation, so nobody can truthfully say it of a known one.
            return claim.state is not MemberState.LEFT
        return self._verify is None or self._verify(claim)

    def handle_claim(self, claim: MemberClaim, sender: str, now: float) -> bool:
        """Handle a claim from `sender`, and return whether it was news."""
        if claim.id == self.me.id:
            return self._handle_claim_about_self(claim)
        member = self.roster.get(claim.id)
        if member is None:
            return self._handle_new_member_claim(claim, sender, now)
        new_claim = claim = _restore_signed_address(member.claim, claim)
        if (
            new_claim.state is MemberState.GONE
            and member.claim.state in PRESENT_STATES
            and not self._has_had_time_to_refute(member, now)
        ):
            new_claim = replace(new_claim, state=MemberState.SUSPECTED, by=new_claim.by or (sender,))
            if not member.confirmed and member.claim.rank == new_claim.rank:
                member = replace(member, confirmed=True)
                self.roster.put(member)
        if not is_newer_claim(member.claim, new_claim):
            return self._merge_observers(member, new_claim)
        if not self.is_credible(claim, member.claim):
            return False
        self._store_claim(
            member, merge_claims(member.claim, new_claim), self._describe_evidence(new_claim, sender), now
        )
        if new_claim is not claim:
            written = self.roster.get(claim.id)
            assert written is not None
            self.roster.put(replace(written, confirmed=True))
        return True

    def _handle_claim_about_self(self, claim: MemberClaim) -> bool:
        """Refute a claim against this node, and outbid claims that it made before a restart."""
        against = claim.state is not MemberState.ALIVE and claim.incarnation >= self.me.incarnation
        earlier = claim.incarnation > self.me.incarnation
        if self.me.state is MemberState.LEFT or not (against or earlier):
            return False
        if earlier and not self.is_credible(claim, self.me):
            return False
        self.me = replace(self.me, incarnation=max(self.me.incarnation, claim.incarnation))
        self.announce()
        if against:
            self.health.record_refutation()
        return True

    def _handle_new_member_claim(self, claim: MemberClaim, sender: str, now: float) -> bool:
        if claim.state not in PRESENT_STATES or not self.is_credible(claim, None):
            return False
        # Anybody can make up members until the table is full. So a member that came itself may replace another one.
        itself = sender == claim.id
        if len(self.roster) >= self.pace.members_max and not self.roster.evict_member(force=itself):
            return False
        self._store_claim(None, claim, self._describe_evidence(claim, sender), now)
        if itself:
            self.roster.touch(claim.id, now)
        return True

    def _has_had_time_to_refute(self, member: RosterMember, now: float) -> bool:
        """Say whether a suspected member has had its time to refute."""
        began = member.since if member.seen is None else max(member.since, member.seen)
        waits_s = compute_min_suspicion_s(self.pace, self.member_count) + member.forgiven_s
        return member.claim.state is MemberState.SUSPECTED and now >= began + waits_s

    def _merge_observers(self, member: RosterMember, new_claim: MemberClaim) -> bool:
        if new_claim.rank != member.claim.rank:
            return False
        merged = merge_claims(member.claim, new_claim)
        if merged.by == member.claim.by:
            return False
        self.roster.put(replace(member, claim=merged))
        self.spread_claim(merged)
        return True

    def suspect(self, member_id: str, evidence: str, now: float) -> None:
        """Suspect a member because of this node's own observation."""
        member = self.roster.get(member_id)
        if member is None or member.claim.state not in PRESENT_STATES:
            return
        new_claim = replace(member.claim, state=MemberState.SUSPECTED, by=(self.me.id,))
        if is_newer_claim(member.claim, new_claim):
            self._store_claim(member, new_claim, evidence, now)
        else:
            self._merge_observers(member, new_claim)

    def expire_suspicions(self, now: float) -> list[RosterMember]:
        """Mark members as gone that did not refute in time, and return them."""
        expired = []
        for key in list(self.roster.suspected):
            member = self.roster.get(key)
            if (
                member is None
                or compute_member_state(member, now, self.pace, self.member_count, self.health.score)
                is not MemberState.GONE
            ):
                continue
            evidence = f"suspected for {now - member.since:.1f} s without an answer; {member.evidence}"
            self._store_claim(member, replace(member.claim, state=MemberState.GONE, by=()), evidence, now)
            expired.append(member)
        return expired

    def extend_suspicions(self, seconds: float) -> None:
        """Extend every suspicion by the time in which this node did not listen."""
        for key in list(self.roster.suspected):
            member = self.roster.get(key)
            if member is not None:
                self.roster.put(replace(member, forgiven_s=member.forgiven_s + seconds))

    def forget_departed_members(self, now: float) -> None:
        """Delete members that have been away for `gone_kept_s`."""
        for key in list(self.roster.away):
            member = self.roster.get(key)
            if member is not None and now - member.since > self.pace.gone_kept_s:
                self.roster.drop(key)

    def _store_claim(
        self, member: RosterMember | None, claim: MemberClaim, evidence: str, now: float
    ) -> None:
        same = (
            member is not None
            and member.claim.state is claim.state
            and claim.state is not MemberState.SUSPECTED
        )
        since = member.since if member is not None and same else now
        seen, rtt_s = (member.seen, member.rtt_s) if member is not None else (None, None)
        self.roster.put(RosterMember(claim, since, evidence, seen, rtt_s))
        self.spread_claim(claim)

    def _describe_evidence(self, claim: MemberClaim, sender: str) -> str:
        if claim.state is MemberState.ALIVE:
            evidence = (
                "says itself that it is there" if sender == claim.id else f"{sender} reports that it is there"
            )
        elif claim.state is MemberState.LEFT:
            evidence = "has said that it leaves"
        else:
            evidence = f"no answer to {', '.join(claim.by) or sender}, reported by {sender}"
        return evidence


def _restore_signed_address(current: MemberClaim, claim: MemberClaim) -> MemberClaim:
    """Return a claim with the address and proof that the member itself has given for this incarnation, if it has."""
    same = claim.proof == current.proof and claim.address == current.address
    if same or claim.incarnation != current.incarnation:
        return claim
    return replace(claim, address=current.address, proof=current.proof)
