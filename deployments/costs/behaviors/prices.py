"""Behaviors about the price of a deployment."""

from typing import Any

from pydantic import Field

from deployments.costs.services.prices import check_ensemble_price, set_price_limit
from deployments.rules.consent import Machines
from deployments.submission.submitted_file import parse_submitted_file
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.profile.rules.money import TotalDocument

LIMIT_DESCRIPTION = (
    'The amount for an hour above which you are asked: {"amount": "1", "currency": "EUR"}; empty: never.'
)


class PriceRequest(Message):
    """An ensemble that the caller may deploy."""

    ensemble: str | dict[str, Any] = Field(alias="Ensemble", description="As in `/dms/node/deployment/new`.")
    machines: Machines | None = Field(None, alias="Machines", description="As in `/dms/node/deployment/new`.")
    on: str = Field("", alias="On", max_length=200, description="As in `/dms/node/deployment/new`.")


class PriceLimitRequest(Message):
    """The caller's limit."""

    limit: dict[str, str] = Field(alias="Limit", description=LIMIT_DESCRIPTION)


class PriceResponse(Message):
    """The sum for an hour, and whether the caller wants to be asked before deploying."""

    limit: dict[str, str] = Field(default_factory=dict, alias="Limit", description=LIMIT_DESCRIPTION)
    price: Shaped[TotalDocument] = Field(
        default_factory=TotalDocument,
        alias="Price",
        description="amounts by currency, unpriced (how many parts have no price), words; empty without a limit.",
    )
    ask: str = Field("", alias="Ask", description="Why to ask the caller first; empty: nothing to ask.")


@behavior("/dms/node/deployment/price", request=PriceRequest, response=PriceResponse)
def deployment_price(call: Call, request: PriceRequest) -> PriceResponse:
    """Say whether an ensemble costs more than the amount above which you want to be asked."""
    machines = Machines.from_request(request.machines, call.source)
    # Clients ask before they upload, so a wrong value or name is refused early, also without a limit.
    ensemble = parse_submitted_file(request.ensemble, on=request.on)
    confirmation = check_ensemble_price(call.invoker, call.node, ensemble, machines=machines)
    return PriceResponse(
        limit=confirmation.limit.document() if confirmation.limit else {},
        price=confirmation.total.document() if confirmation.total else {},
        ask=confirmation.why,
    )


@behavior(
    "/dms/node/deployment/price/limit",
    request=PriceLimitRequest,
    response=PriceResponse,
    changes=True,
    audit="choose above which price to be asked",
)
def deployment_price_limit(call: Call, request: PriceLimitRequest) -> PriceResponse:
    """Set the amount for an hour above which you want to be asked before a deployment starts."""
    limit = set_price_limit(call.invoker, request.limit)
    return PriceResponse(limit=limit.document() if limit else {})
