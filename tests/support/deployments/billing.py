"""A machine whose clocks a test sets, and another site that signs with its own key."""

import secrets
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
import time_machine
from django.utils import timezone

from capabilities.services import ensure_peer_identity
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.reports import record_allocation_end
from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.contract import SignedContract, derive_contract_did
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.rules.spans import ClockReading, Span, to_epoch_second
from deployments.costs.rules.statement import MeterSum, SignedStatement
from deployments.costs.rules.terms import NS, Terms
from deployments.costs.selectors import sum_charges
from deployments.costs.services import contracts, meter, statements
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, AllocationSample, Charge, Contract, Statement
from node.models import Node, Peer
from node.peers.services.peers import upsert_peer
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import FakeOrchestrator
from tests.support.node.fake_site import FakeSite

BEGIN = datetime(2027, 3, 10, 12, tzinfo=UTC)
HOUR, DAY = 3_600, 86_400
BY_TIME = {"payment_model": "pay_per_time_utilization", "fee_per_time_unit": "0.60", "time_unit": "hour"}


@dataclass
class MachineClocks:
    """`true` is the real time, and `wrong` what the time of day is off by."""

    traveller: Any
    true: float = BEGIN.timestamp()
    wrong: float = 0.0
    boot: str = "first"
    booted: float = BEGIN.timestamp() - DAY

    def read(self) -> ClockReading:
        return ClockReading(self.true + self.wrong, self.boot, self.true - self.booted)

    def passes(self, seconds: float = 0) -> None:
        self.true += seconds
        self.traveller.move_to(self.true + self.wrong)

    def goes_to(self, *moment: int) -> None:
        self.passes(datetime(*moment, tzinfo=UTC).timestamp() - self.true)

    def is_off_by(self, seconds: float) -> None:
        self.wrong = seconds
        self.passes()

    def reboots(self) -> None:
        self.boot, self.booted = secrets.token_hex(4), self.true


@dataclass
class PartnerSite:
    """Another site of this release, as the provider or the requestor of this one."""

    node: Node
    other: FakeSite = field(default_factory=lambda: FakeSite(name="lab"))

    def __post_init__(self) -> None:
        if not Peer.objects.filter(did=self.did).exists():
            upsert_peer(self.other.record(), Peer.Via.JOINED)

    @property
    def did(self) -> str:
        return self.other.did

    def is_heard(self) -> None:
        Peer.objects.filter(did=self.did).update(last_seen_at=timezone.now())

    def proposal(
        self, payment: dict[str, Any] = BY_TIME, *, provides: bool = False, notice_s: int = 0, **more: Any
    ) -> SignedContract:
        now, parties = timezone.now(), [self.node.identity.did, self.did]
        terms = {
            "participants": dict(
                zip(("provider", "requestor"), parties[::-1] if provides else parties, strict=True)
            ),
            "resource_configuration": {},
            "duration": {"start_date": now, "end_date": now + timedelta(days=100)},
            "termination_option": {"allowed": True, "notice_period": notice_s * NS},
            "payment_details": {"pricing_currency": "EUR"} | payment,
            "proposed_by": self.did,
            "proposed_at": now,
            "nonce": secrets.token_hex(16),
        }
        made = Terms.model_validate(terms | more)
        return SignedContract(contract_did=derive_contract_did(made), terms=made).signed(self.other.key)

    def sends(self, paper: Any) -> None:
        """Send a copy as JSON, as a real site does."""
        take = (
            contracts.receive_contract if isinstance(paper, SignedContract) else statements.receive_statement
        )
        take(self.did, type(paper).model_validate(paper.wire()), timezone.now())

    def contract(self, *args: Any, **more: Any) -> Contract:
        """Return a contract that it has proposed, and that this site has accepted."""
        paper = self.proposal(*args, **more)
        self.sends(paper)
        contracts.accept_contract(paper.contract_did, timezone.now())
        Contract.objects.update(untold=False, tell_at=None)
        return Contract.objects.get(pk=paper.contract_did)

    def does(self, row: Any, deed: Deed, reference: str | None = None) -> None:
        paper = type(row).objects.get(pk=row.pk).paper
        self.sends(paper.with_act(self.other.key, deed, timezone.now(), reference))

    def guest(self, *names: str, contract: Contract | None = None, **changes: Any) -> FakeOrchestrator:
        """Return one of its deployments on this site, whose services have half a core, 256 MiB and 1 GiB of disk."""
        tree = factories.make_ensemble(
            {name: factories.make_allocation("service", **changes) for name in names}
        )
        tree |= {"contracts": {"c": {"did": contract.did}}} if contract else {}
        return FakeOrchestrator(ensure_peer_identity(self.did), self.node, tree, key=secrets.token_hex(32))

    def signs(self, row: Statement, **readings: tuple[int, str]) -> Statement:
        """Answer this site's claim. Its meter agrees, except for the `readings` of the lines with these names."""
        body, own = row.paper.statement, {}
        for line in body.lines:
            seconds, amount = readings.get(line.name, (line.provider.seconds, line.provider.amount))
            own[line.key] = MeterSum(line.key, seconds, Decimal(amount))
        self.sends(SignedStatement.from_body(body.with_requestor_readings(own)).signed(self.other.key))
        return Statement.objects.get(pk=row.pk)

    def claim(self) -> Statement | None:
        """Let this site look for a statement that is due, and return the one that waits for a signature."""
        self.is_heard()
        running = Allocation.objects.filter(status="running", node=self.node)
        AllocationSample.objects.bulk_create(
            AllocationSample(allocation=row, at=timezone.now()) for row in running
        )
        statements.issue_due_statements(timezone.now())
        return Statement.objects.filter(site=self.did, given=True, standing="unsigned").first()


def end_guest_job(guest: FakeOrchestrator, name: str, ending: ExecutionEnd, number: int = 1) -> None:
    record_allocation_end(guest.row(name, number), ending)
    deployment_advance(guest.key)


def read_meter(**which: Any) -> tuple[int, str]:
    """Return the seconds and the money of the meter until now, such as `(60, "0.01 EUR")`."""
    found = sum_charges(Charge.objects.filter(**which), Span(0, to_epoch_second(timezone.now())))
    return found.seconds, " and ".join(f"{one.amount.normalize():f} {one.currency}" for one in found.exact)


def make_charged_span(site: str, start: datetime, seconds: int, price: str = "1", **more: Any) -> Charge:
    """Return a span of work that is not stored yet."""
    usual = {
        "given": True,
        "kind": ChargeKind.WORK,
        "subject": secrets.token_hex(32),
        "key": "one~1",
        "name": "web",
    }
    usual |= {
        "per_s": HOUR,
        "currency": "EUR",
        "start": to_epoch_second(start),
        "end": to_epoch_second(start) + seconds,
    }
    return Charge(site=site, price=price, **usual | more)


@pytest.fixture
def machine(monkeypatch):
    with time_machine.travel(BEGIN, tick=False) as traveller:
        made = MachineClocks(traveller)
        monkeypatch.setattr(meter, "read_clock", made.read)
        yield made
