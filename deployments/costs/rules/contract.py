"""A signed contract, and the states that follow from its acts and the time."""

import hashlib
from collections.abc import Iterator
from datetime import datetime, timedelta
from enum import StrEnum
from typing import ClassVar, Final

from pydantic import Field

from capabilities.rules.refusal import Refusal
from deployments.costs.rules.signed_documents import Deed, Did, SignedDocument, to_canonical_bytes
from deployments.costs.rules.spans import DAY_S, OPEN, to_epoch_second
from deployments.costs.rules.terms import Terms
from node.actors.rules.message import Message

PREFIX: Final = "did:contract:"
# The work of a contract begins to move so long before the end, unless the notice period is shorter.
MIGRATION_LEAD: Final = timedelta(minutes=15)


class ContractState(StrEnum):
    """The states of the original that a contract can have here. Nothing disputes or updates one."""

    DRAFT = "DRAFT"
    PROPOSED = "PROPOSED"
    ACCEPTED = "ACCEPTED"
    ACTIVE = "ACTIVE"
    TERMINATED = "TERMINATED"
    COMPLETED = "COMPLETED"
    SETTLED = "SETTLED"


class ContractEvent(StrEnum):
    """The events of the original that change the state."""

    PROPOSE = "PROPOSE"
    ACCEPTED = "ACCEPTED"
    ACTIVATE = "ACTIVATE"
    TERMINATE = "TERMINATE"
    COMPLETE = "COMPLETE"
    SETTLE = "SETTLE"


TRANSITIONS: Final = {
    (ContractState.DRAFT, ContractEvent.PROPOSE): ContractState.PROPOSED,
    (ContractState.PROPOSED, ContractEvent.ACCEPTED): ContractState.ACCEPTED,
    (ContractState.PROPOSED, ContractEvent.TERMINATE): ContractState.TERMINATED,
    (ContractState.ACCEPTED, ContractEvent.ACTIVATE): ContractState.ACTIVE,
    (ContractState.ACCEPTED, ContractEvent.TERMINATE): ContractState.TERMINATED,
    (ContractState.ACTIVE, ContractEvent.TERMINATE): ContractState.TERMINATED,
    (ContractState.ACTIVE, ContractEvent.COMPLETE): ContractState.COMPLETED,
    (ContractState.TERMINATED, ContractEvent.SETTLE): ContractState.SETTLED,
    (ContractState.COMPLETED, ContractEvent.SETTLE): ContractState.SETTLED,
}


def require_contract_transition(state: ContractState, event: ContractEvent) -> ContractState:
    """Return the state that an event leads to. Raise Refusal `contract_state` if it cannot happen in this one."""
    if (state, event) not in TRANSITIONS:
        before = " or ".join(source for source, trigger in TRANSITIONS if trigger is event)
        raise Refusal(
            "contract_state", f"the contract is {state}, and {event} needs it to be {before}", status=409
        )
    return TRANSITIONS[state, event]


class Transition(Message):
    """One change of the state. Nobody initiates those that the time brings."""

    before: ContractState = Field(alias="from")
    to: ContractState
    event: ContractEvent
    timestamp: datetime
    initiated_by: str = ""


def derive_contract_did(terms: Terms) -> str:
    """Return the DID of the contract with these terms."""
    return PREFIX + hashlib.sha256(to_canonical_bytes(terms)).hexdigest()


def shorten_contract_did(did: str) -> str:
    """Return the beginning of a contract's id, by which people know it."""
    return did.removeprefix(PREFIX)[:8] if did.startswith(PREFIX) else did[:80]


class SignedContract(SignedDocument):
    """The copy of a contract that a site keeps."""

    noun: ClassVar[str] = "contract"

    contract_did: Did
    terms: Terms

    @property
    def body(self) -> Terms:
        return self.terms

    @property
    def parties(self) -> tuple[str, str]:
        return self.terms.participants.provider, self.terms.participants.requestor

    @property
    def starts_at(self) -> datetime:
        """When it comes into force: not before both sites have signed."""
        accepted = self.find_act(Deed.ACCEPT)
        return max(self.terms.duration.start_date, self._signed_at if accepted else self.terms.proposed_at)

    @property
    def ends_at(self) -> datetime:
        """When it ends: as agreed, or sooner with the end of a notice or with a withdrawal."""
        end = self.terms.duration.end_date
        if withdrawn := self.find_act(Deed.WITHDRAW):
            return min(end, max(withdrawn.timestamp, self.terms.proposed_at))
        if notice := self.find_act(Deed.TERMINATE):
            return min(end, max(notice.timestamp, self._signed_at) + self.terms.termination_option.notice)
        return end

    @property
    def leave_at(self) -> datetime:
        """When it takes no more work, and its work begins to move."""
        return self.ends_at - min(self.terms.termination_option.notice, MIGRATION_LEAD)

    @property
    def _signed_at(self) -> datetime:
        """The time of the acceptance. The clock of the site that has accepted may be behind."""
        accepted = self.find_act(Deed.ACCEPT)
        return max(self.terms.proposed_at, accepted.timestamp) if accepted else self.terms.proposed_at

    def compute_billing_end(self, at: int) -> int:
        """Return the end of the payment period in which a second lies; `OPEN` if the contract has none."""
        begin, end, cycle_s = (
            to_epoch_second(self.starts_at),
            to_epoch_second(self.ends_at),
            self.terms.payment_details.cycle_s,
        )
        if not cycle_s or end <= max(begin, at):
            return OPEN
        cycle_s *= -(-DAY_S // cycle_s)  # shorter periods are gathered into one statement a day
        return min(end, begin + (max(0, at - begin) // cycle_s + 1) * cycle_s)

    def list_transitions(self, now: datetime, settled_at: datetime | None = None) -> list[Transition]:
        """Return the changes of the state until now."""
        transitions, state = [], ContractState.DRAFT
        for event, at, by in self._iter_events(now, settled_at):
            transitions.append(
                Transition(
                    before=state,
                    to=require_contract_transition(state, event),
                    event=event,
                    timestamp=at,
                    initiated_by=by,
                )
            )
            state = transitions[-1].to
        return transitions

    def state(self, now: datetime, settled_at: datetime | None = None) -> ContractState:
        """Return the state at a moment."""
        return self.list_transitions(now, settled_at)[-1].to

    def _iter_events(
        self, now: datetime, settled_at: datetime | None
    ) -> Iterator[tuple[ContractEvent, datetime, str]]:
        yield ContractEvent.PROPOSE, self.terms.proposed_at, self.terms.proposed_by
        accepted, withdrawn, notice = (
            self.find_act(deed) for deed in (Deed.ACCEPT, Deed.WITHDRAW, Deed.TERMINATE)
        )
        starts = accepted is not None and self.starts_at < self.ends_at
        if accepted:
            yield ContractEvent.ACCEPTED, self._signed_at, accepted.initiated_by
        if starts and self.starts_at <= now:
            yield ContractEvent.ACTIVATE, self.starts_at, ""
        if withdrawn is None and (now < self.ends_at or (starts and now < self.starts_at)):
            return
        early = withdrawn or (notice if self.ends_at < self.terms.duration.end_date else None)
        event = ContractEvent.COMPLETE if starts and not early else ContractEvent.TERMINATE
        yield event, self.ends_at, early.initiated_by if early else ""
        if settled_at is not None:
            yield ContractEvent.SETTLE, settled_at, ""

    def find_closed_reason(self, now: datetime) -> tuple[str, str] | None:
        """Return why the contract takes no work now, as the end of a code and as words; None if it does."""
        if self.find_act(Deed.WITHDRAW):
            return "ended", "was withdrawn or declined"
        if self.ends_at <= now:
            return "ended", f"ended on {self.ends_at:%Y-%m-%d %H:%M} UTC"
        if not self.is_fully_signed:
            return "unsigned", "is not signed by both sites"
        if now < self.starts_at:
            return "not_begun", f"begins on {self.starts_at:%Y-%m-%d %H:%M} UTC"
        if self.leave_at <= now:
            return "ended", f"ends on {self.ends_at:%Y-%m-%d %H:%M} UTC, and takes no more work"
        return None

    def verify(self) -> None:
        """Raise Refusal unless the terms belong to the DID, and the parties have signed all that the copy says."""
        if self.contract_did != derive_contract_did(self.terms):
            raise self.build_refusal("altered", "its terms are not those of its DID")
        self.verify_signatures()
        self.terms.check()
        accepted, deeds = self.find_act(Deed.ACCEPT), {act.deed for act in self.acts}
        signers = {self.terms.proposed_by, *([accepted.initiated_by] if accepted else [])}
        if self.signers != signers or self.is_fully_signed != (accepted is not None):
            raise self.build_refusal(
                "forged", "its signatures are not those of a proposal and its acceptance"
            )
        allowed = {Deed.WITHDRAW} if accepted is None else {Deed.ACCEPT}
        if accepted is not None and self.terms.termination_option.allowed:
            allowed.add(Deed.TERMINATE)
        if deeds - allowed:
            raise self.build_refusal(
                "forged", f"its terms and its state do not allow `{min(deeds - allowed)}`"
            )
