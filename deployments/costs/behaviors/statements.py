"""Behaviors about signed statements."""

from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.costs.messages import (
    CloseRequest,
    Figures,
    MoneyAmount,
    PaidRequest,
    StatementCopy,
    StatementInfo,
    StatementList,
    StatementListRequest,
    StatementRequest,
)
from deployments.costs.rules.spans import from_epoch_second
from deployments.costs.rules.statement import StatementState
from deployments.costs.selectors import require_known_site, resolve_site_did
from deployments.costs.services import statements
from deployments.costs.services.contracts import STATEMENT
from deployments.models import Statement
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.wake import NETWORK_QUEUE, enqueue_on_commit

POLL_TASK: Final = "workers.tasks.costs.look"
LIST, INFO, CLOSE, PAID, CONFIRM = (
    f"/dms/node/cost/statement/{verb}" for verb in ("list", "info", "close", "paid", "confirm")
)


def build_statement_info(row: Statement, *, with_document: bool = False) -> StatementInfo:
    """Return a statement for an answer; with `with_document` also its document."""
    return StatementInfo(
        id=row.pk,
        site=row.site_name,
        given=row.given,
        start=from_epoch_second(row.start),
        end=from_epoch_second(row.end),
        standing=StatementState(row.standing),
        due=Figures(seconds=row.seconds, amounts=[MoneyAmount(**total) for total in row.totals]),
        differences=row.differences,
        trouble=row.trouble,
        document=row.paper if with_document and row.document else None,
    )


@behavior(LIST, request=StatementListRequest, response=StatementList)
def statement_list(call: Call, request: StatementListRequest) -> StatementList:
    """List the statements between this site and others."""
    rows = (
        Statement.objects.filter(site=resolve_site_did(request.site))
        if request.site
        else Statement.objects.all()
    )
    page = rows.defer("document")[request.offset : request.offset + request.limit]
    return StatementList(statements=[build_statement_info(row) for row in page], total=rows.count())


@behavior(INFO, request=StatementRequest, response=StatementInfo)
def statement_info(call: Call, request: StatementRequest) -> StatementInfo:
    """Return a statement with its lines and signatures."""
    return build_statement_info(statements.require_statement(request.id), with_document=True)


@behavior(
    CLOSE,
    request=CloseRequest,
    response=StatementInfo,
    changes=True,
    audit="close the period with {Site:site}",
)
def statement_close(call: Call, request: CloseRequest) -> StatementInfo:
    """Draw up the statement for a site now, and not at the end of the month."""
    row = statements.close_billing_period(require_known_site(request.site), call.now)
    # The second look comes after the next sample of the instances that run.
    for after_s in (0, NUMBERS.allocation_sample_s + 2):
        enqueue_on_commit(POLL_TASK, queue=NETWORK_QUEUE, after_s=after_s)
    return build_statement_info(row)


@behavior(
    PAID, request=PaidRequest, response=StatementInfo, changes=True, audit="mark statement {ID} as paid"
)
def statement_paid(call: Call, request: PaidRequest) -> StatementInfo:
    """Mark a statement as paid. The other site then confirms that."""
    return build_statement_info(
        statements.mark_statement_paid(
            statements.require_statement(request.id).pk, request.reference, call.now
        )
    )


@behavior(
    CONFIRM,
    request=StatementRequest,
    response=StatementInfo,
    changes=True,
    audit="confirm the payment of statement {ID}",
)
def statement_confirm(call: Call, request: StatementRequest) -> StatementInfo:
    """Confirm that a statement is paid, as the other site says."""
    return build_statement_info(
        statements.mark_statement_paid(statements.require_statement(request.id).pk, None, call.now)
    )


@behavior(
    STATEMENT, request=StatementCopy, response=Empty, changes=True, audit="send its copy of a statement"
)
def statement_copy(call: Call, request: StatementCopy) -> Empty:
    """Take another site's copy of a statement with this one. This site compares it with its meter, and signs."""
    statements.receive_statement(call.invoker.did, request.statement, call.now)
    return Empty()
