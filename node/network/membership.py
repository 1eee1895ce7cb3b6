"""The engine of the membership protocol in one node: given the time and the messages, it returns what to send.

1. In each period the node probes one member, each in turn. When there is no answer, it asks some others to probe that
   member. When they get none either, it suspects the member. Only the member itself can refute that, with a higher
   incarnation.
2. News travel with these messages and, at once, in extra messages to a few random members.
3. Now and then the node compares its table with another one by digests, and the two exchange what differs.
4. Now and then the node contacts a member that is gone: this is how the halves of a cut network join again.

In a large network each node does all this with its neighbours only (`neighbours`).

A node that is slow, or did not get to run, doubts itself first (`probing`). `tick` is due at `next_at`.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection, Iterable
from typing import Final

from node.network.claims import PRESENT_STATES, MemberClaim, MemberState
from node.network.members import MembershipConfig, RosterMember
from node.network.messages import MemberMessage, MemberMessageKind, OutboundMemberMessage, chunk_claims
from node.network.neighbours import MemberPredicates, NeighbourView
from node.network.probing import MemberProbe, RelayedProbe, RelayedProbes
from node.network.roster import Roster
from node.network.updates import ClaimSigner, ClaimVerifier, MembershipState

# A tick that is late by more than this many probe timeouts counts as a stall of this node.
STALL_TIMEOUTS: Final = 1.0
FORGET_S: Final = 60.0


class MembershipProtocol:
    """One node among the members. `rng`: its source of randomness. `prove` signs its claims, `proven` checks those
    of others.

    `reached` says whether a message can be sent to a member now. `kept` returns the members with which this node
    always keeps in touch. `sought`: members that are gone, to be contacted.
    """

    def __init__(
        self,
        me: MemberClaim,
        rng: random.Random,
        now: float,
        *,
        pace: MembershipConfig | None = None,
        roster: Roster | None = None,
        prove: ClaimSigner | None = None,
        proven: ClaimVerifier | None = None,
        reached: Callable[[str], bool] = lambda _: True,
        kept: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self.pace = pace or MembershipConfig()
        self.roster = Roster() if roster is None else roster
        self.knowledge = MembershipState(me, self.roster, self.pace, prove, proven)
        self._rng, self._reached = rng, reached
        self.view = NeighbourView(
            self.roster, self.pace, rng, MemberPredicates(self._is_present, reached, kept)
        )
        self.sought: list[str] = []
        self._sequence = 0
        self._probe: MemberProbe | None = None
        self._relays = RelayedProbes()
        self.joining: dict[str, float] = {}
        self._probe_at = now + rng.random() * self.pace.probe_s
        self._sync_at = now + rng.random() * self.pace.sync_s
        self._heal_at = now + rng.random() * self.pace.heal_s
        self._forget_at = now + FORGET_S
        self._gossip_at = now
        self._gossiped_at = now
        self._heard_news = 0
        self.next_at = now
        self._schedule_next_tick()

    @property
    def me(self) -> MemberClaim:
        """This node's claim about itself."""
        return self.knowledge.me

    def join(self, address: str, now: float) -> list[OutboundMemberMessage]:
        """Send a join to an address, and repeat it until a member there has sent its table or `stop_joining` is
        called."""
        send = self._join(address, now)
        self._schedule_next_tick()
        return [send]

    def met(self, member_id: str, now: float) -> list[OutboundMemberMessage]:
        """Greet a member that has just connected. A known one gets digests, since its table is much like this one."""
        member = self.roster.get(member_id)
        if member is not None and self._is_present(member):
            return [self._build_digests_message(member_id)]
        return self.join(member_id, now)

    def stop_joining(self, address: str) -> None:
        """Stop repeating the join to an address."""
        self.joining.pop(address, None)

    def _join(self, address: str, now: float) -> OutboundMemberMessage:
        self.joining[address] = now + self.pace.join_retry_s
        return OutboundMemberMessage(
            "", MemberMessage(MemberMessageKind.JOIN, address=address, claims=(self.me,)), address
        )

    def announce(self, now: float, address: str = "") -> list[OutboundMemberMessage]:
        """Announce again that this node is there, or its new address."""
        self.knowledge.announce(address=address)
        sends = self._gossip(now)
        self._schedule_next_tick()
        return sends

    def leave(self, now: float) -> list[OutboundMemberMessage]:
        """Tell some members that this node leaves; they pass it on."""
        self.knowledge.announce(MemberState.LEFT)
        sends = self._gossip(now)
        self._schedule_next_tick()
        return sends

    def tick(self, now: float) -> list[OutboundMemberMessage]:
        """Do what is due, and return the messages to send."""
        if now < self.next_at:
            return []
        late = now - self.next_at
        if late > self.pace.probe_timeout_s * STALL_TIMEOUTS:
            self.knowledge.health.record_stall()
            self.knowledge.extend_suspicions(late)
            if self._probe is not None:
                self._probe.extend_deadlines(late)
        sends: list[OutboundMemberMessage] = []
        if self.me.state is not MemberState.LEFT:
            self._advance_probes(now, sends)
            self._run_periodic_sync(now, sends)
        if now >= self._gossip_at and len(self.knowledge.rumours):
            sends += self._gossip(now)
        self._schedule_next_tick()
        return sends

    def receive(self, sender: str, message: MemberMessage, now: float) -> list[OutboundMemberMessage]:
        """Handle a message from `sender`, whose identity the transport has checked. Return the messages to send."""
        self.roster.touch(sender, now)
        before = self.knowledge.news
        for claim in message.claims:
            self.knowledge.handle_claim(claim, sender, now)
        sends = self._build_responses(sender, message, now)
        if self.knowledge.news != before:
            # Keep a pause after the last time, so that a flood of news does not become a flood of messages.
            soon = max(now + self.pace.eager_s, self._gossiped_at + self.pace.gossip_s / 2)
            self._gossip_at = min(self._gossip_at, soon) if self._gossip_at > now else soon
            self._schedule_next_tick()
        return sends

    def _build_responses(
        self, sender: str, message: MemberMessage, now: float
    ) -> list[OutboundMemberMessage]:
        kind = message.kind
        if kind is MemberMessageKind.PING:
            return [self._build_message(sender, MemberMessageKind.ACK, message.sequence)]
        if kind is MemberMessageKind.ACK:
            return self._handle_ack(sender, message, now)
        if kind is MemberMessageKind.ASK:
            self._sequence += 1
            until = now + self.pace.probe_timeout_s * 0.8
            self._relays.put(self._sequence, RelayedProbe(sender, message.sequence, message.subject, until))
            self._schedule_next_tick()
            return [self._build_message(message.subject, MemberMessageKind.PING, self._sequence)]
        if kind is MemberMessageKind.NACK:
            if self._probe is not None and self._probe.sequence == message.sequence:
                self._probe.told += 1
            return []
        if kind is MemberMessageKind.JOIN:
            present = [member for member in self.roster if member.claim.state in PRESENT_STATES]
            return self._build_table_messages(sender, present, address=message.address)
        if kind is MemberMessageKind.DIGESTS or (kind is MemberMessageKind.TABLE and message.digests):
            return self._build_difference_messages(sender, message)
        if kind is MemberMessageKind.TABLE and message.address:
            self.stop_joining(message.address)
        return []

    def _handle_ack(self, sender: str, message: MemberMessage, now: float) -> list[OutboundMemberMessage]:
        probe = self._probe
        if probe is not None and probe.sequence == message.sequence:
            if sender == probe.member:
                self.roster.touch(sender, now, now - probe.sent)
            if probe.member in (sender, message.subject):
                self.knowledge.health.record_answered_probe()
                self._probe = None
            return []
        relayed = self._relays.pop_answered(message.sequence, sender)
        if relayed is None:
            return []
        return [self._build_message(relayed.asker, MemberMessageKind.ACK, relayed.sequence, relayed.subject)]

    def _advance_probes(self, now: float, sends: list[OutboundMemberMessage]) -> None:
        """Probe the next member, continue the present probe, and tell those for whom a probe found no answer."""
        for late in self._relays.pop_overdue(now):
            sends.append(self._build_message(late.asker, MemberMessageKind.NACK, late.sequence, late.subject))
        probe = self._probe
        if probe is not None and now >= probe.over_at:
            self._handle_probe_timeout(probe, now, sends)
        elif probe is not None and not probe.relayed and now >= probe.relay_at:
            probe.relayed = True
            others = self.view.pick(self.pace.relays, now, exclude=probe.member)
            probe.asked = len(others)
            sends += [
                self._build_message(relay.id, MemberMessageKind.ASK, probe.sequence, probe.member)
                for relay in others
            ]
            sends.append(self._build_message(probe.member, MemberMessageKind.PING, probe.sequence))
        if self.roster.suspected:
            self.knowledge.expire_suspicions(now)
        if now >= self._probe_at and self._probe is None:
            self._probe_next(now, sends)

    def _handle_probe_timeout(
        self, probe: MemberProbe, now: float, sends: list[OutboundMemberMessage]
    ) -> None:
        """Probe the member again, or suspect it after several probes without an answer."""
        self._probe = None
        self.knowledge.health.record_unanswered_probe(probe.asked, probe.told)
        member = self.roster.get(probe.member)
        if member is None or not self._is_present(member):
            return
        heard = member.seen is not None and member.seen > probe.sent
        if heard or probe.tries + 1 >= (self.pace.tries if self.view.whole else self.pace.view_tries):
            if not heard:
                text = f"no answer to {probe.tries + 1} probes in {now - probe.began:.1f} s"
                self.knowledge.suspect(
                    probe.member, f"{text}, nor to members that were asked to probe it", now
                )
                self.view.record_silence(probe.member, now)
            return
        self._send_probe(probe.member, now, sends, probe.began, probe.tries + 1)

    def _probe_next(self, now: float, sends: list[OutboundMemberMessage]) -> None:
        self._probe_at = now + self.pace.probe_s * self.knowledge.health.factor
        member = self.view.choose_probe_target(now)
        if member is not None:
            self._send_probe(member.id, now, sends, now, 0)

    def _send_probe(
        self, member_id: str, now: float, sends: list[OutboundMemberMessage], began: float, tries: int
    ) -> None:
        factor = self.knowledge.health.factor
        self._sequence += 1
        timeout_s = self.pace.probe_timeout_s * factor
        # Relayed probes have as much time as the direct one.
        self._probe = MemberProbe(
            self._sequence, member_id, now, began, tries, now + timeout_s, now + 2 * timeout_s
        )
        self._probe_at = now + self.pace.probe_s * factor
        sends.append(self._build_message(member_id, MemberMessageKind.PING, self._sequence))

    def _run_periodic_sync(self, now: float, sends: list[OutboundMemberMessage]) -> None:
        if now >= self._sync_at:
            brought = self.knowledge.news != self._heard_news
            self._heard_news = self.knowledge.news
            pause_s = self.pace.sync_soon_s if brought else self.pace.sync_s
            self._sync_at = now + pause_s * (0.75 + 0.5 * self._rng.random())
            for member in self.view.pick(1, now):
                sends.append(self._build_digests_message(member.id))
        if now >= self._heal_at:
            self._heal_at = now + self.pace.heal_s * (0.75 + 0.5 * self._rng.random())
            gone = [key for key in self.roster.away if self._is_gone(key)] if self.roster.away else []
            self.sought = self._rng.sample(gone, min(len(gone), self.pace.sought))
            sends += [self._build_digests_message(member_id) for member_id in self.sought[:1]]
        for address, again in list(self.joining.items()):
            if now >= again:
                sends.append(self._join(address, now))
        if now >= self._forget_at:
            self._forget_at = now + FORGET_S
            self.knowledge.forget_departed_members(now)

    def _gossip(self, now: float) -> list[OutboundMemberMessage]:
        rumours = self.knowledge.rumours
        self._gossiped_at = now
        self._gossip_at = now + self.pace.gossip_s
        picked = self.view.pick(self.pace.fanout, now)
        return [self._build_message(member.id, MemberMessageKind.GOSSIP) for member in picked if len(rumours)]

    def _build_difference_messages(self, sender: str, message: MemberMessage) -> list[OutboundMemberMessage]:
        # This node is in its own digests too, because it is in the digests of the other table.
        own_digests = self._compute_own_digests()
        differ = {number for number, value in enumerate(message.digests) if value != own_digests[number]}
        if not differ:
            return []
        last = message.kind is MemberMessageKind.DIGESTS
        return self._build_table_messages(
            sender, self.roster.list_partition_members(differ), digests=own_digests if last else ()
        )

    def _compute_own_digests(self) -> tuple[int, ...]:
        return self.roster.compute_digests_including(self.me)

    def _build_digests_message(self, to: str) -> OutboundMemberMessage:
        send = self._build_message(to, MemberMessageKind.DIGESTS)
        claims = (self.me, *send.message.claims)
        return OutboundMemberMessage(
            to, MemberMessage(MemberMessageKind.DIGESTS, claims=claims, digests=self._compute_own_digests())
        )

    def _build_table_messages(
        self,
        to: str,
        members: Iterable[RosterMember],
        *,
        digests: tuple[int, ...] = (),
        address: str = "",
    ) -> list[OutboundMemberMessage]:
        claims = [member.claim for member in members if member.id != to]
        recipient = self.roster.get(to)
        # A claim against the receiver comes first, because only the receiver can refute it.
        claims[:0] = (
            [recipient.claim]
            if recipient is not None and recipient.claim.state is not MemberState.ALIVE
            else []
        )
        claims[:0] = [self.me]
        parts = chunk_claims(claims)
        sends = [
            OutboundMemberMessage(to, MemberMessage(MemberMessageKind.TABLE, address=address, claims=part))
            for part in parts[:-1]
        ]
        return [
            *sends,
            OutboundMemberMessage(
                to, MemberMessage(MemberMessageKind.TABLE, address=address, claims=parts[-1], digests=digests)
            ),
        ]

    def _build_message(
        self, to: str, kind: MemberMessageKind, sequence: int = 0, subject: str = ""
    ) -> OutboundMemberMessage:
        # Take no news for a message that cannot be sent: another member gets them.
        claims = self.knowledge.rumours.take(self.pace.claims_max) if self._reached(to) else ()
        recipient = self.roster.get(to)
        if (
            recipient is not None
            and recipient.claim.state is not MemberState.ALIVE
            and recipient.claim not in claims
        ):
            claims = (recipient.claim, *claims)
        return OutboundMemberMessage(to, MemberMessage(kind, sequence, subject, claims=claims))

    def _is_present(self, member: RosterMember) -> bool:
        return member.claim.state in PRESENT_STATES and member.claim.id != self.me.id

    def _is_gone(self, key: str) -> bool:
        member = self.roster.get(key)
        return member is not None and member.claim.state is MemberState.GONE

    def _schedule_next_tick(self) -> None:
        if self.me.state is MemberState.LEFT:
            self.next_at = self._gossip_at if len(self.knowledge.rumours) else math.inf
            return
        times = [self._probe_at, self._sync_at, self._heal_at]
        if self._probe is not None:
            times.append(self._probe.over_at if self._probe.relayed else self._probe.relay_at)
            times.remove(self._probe_at)
        if len(self.knowledge.rumours):
            times.append(self._gossip_at)
        if (relay := self._relays.find_next_deadline()) is not None:
            times.append(relay)
        times += self.joining.values()
        self.next_at = min(times)
