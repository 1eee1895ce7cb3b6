"""Behaviors that read, set and list quotas."""

from typing import TypedDict

from pydantic import Field

from capabilities.models import Identity
from capabilities.people.services import resolve_identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import authorize
from deployments.models import Quota
from deployments.quotas.rules import AccountLimits, QuotaAmounts, parse_quota_limits
from deployments.quotas.services import (
    load_account_limits,
    read_quota_limits,
    set_quota,
    sum_quota_usage,
)
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.shapes import Shaped
from node.guests.agreement_selectors import query_account_holders

SET = "/dms/node/quota/set"
ACCOUNT_HINT = f"give an account's name or a DID; {DMS} people list shows them"
Amount = int | float | str


class QuotaRequest(Message):
    """The account whose quota is requested."""

    identity: str = Field(
        "", alias="Identity", description="Name or DID of the account; empty: the caller's own."
    )


class QuotaSetRequest(Message):
    """The limits to change; omitted ones stay. `unlimited` removes a limit, `default` applies that for everybody."""

    identity: str = Field(
        "", alias="Identity", description="Name or DID of the account; empty: the limits for everybody."
    )
    deployments: Amount | None = Field(
        None, alias="Deployments", description="Number of unfinished deployments at the same time."
    )
    cpu_centicores: Amount | None = Field(
        None, alias="Cores", description="Number of cores, with at most two decimals."
    )
    ram_bytes: Amount | None = Field(
        None, alias="Memory", description='Memory in GiB, or with a unit: "4GiB".'
    )
    disk_bytes: Amount | None = Field(
        None, alias="Disk", description='Disk space in GiB, or with a unit: "10GiB".'
    )
    gpus: Amount | None = Field(
        None, alias="GPUs", description="Number of GPUs; a portion of one counts as one."
    )
    running_time_s: Amount | None = Field(
        None, alias="RunningTimeSeconds", description="Seconds for which one deployment may run."
    )


class QuotaLimits(TypedDict):
    """The limits of an account; null where none is set."""

    deployments: int | None
    cpu_centicores: int | None
    ram_bytes: int | None
    disk_bytes: int | None
    gpus: int | None
    running_time_s: int | None


class QuotaUse(TypedDict):
    """The resources that count against the limits."""

    deployments: int
    cpu_centicores: int
    ram_bytes: int
    disk_bytes: int
    gpus: int


class QuotaResponse(Message):
    """The limits and the use of one account.

    All have the same fields: deployments, cpu_centicores, ram_bytes, disk_bytes, gpus, running_time_s.
    """

    identity: str = Field(alias="Identity", description="DID of the account; empty: everybody.")
    name: str = Field(alias="Name")
    limits: Shaped[QuotaLimits] = Field(alias="Limits", description="The limits that apply; null: no limit.")
    own: Shaped[QuotaLimits] = Field(
        alias="Own",
        description="The limits set for this account; null: the limit for everybody applies, -1: unlimited.",
    )
    used: Shaped[QuotaUse] = Field(
        alias="Used",
        description="The resources that the unfinished deployments and the volumes of the account use.",
    )


class QuotaListResponse(Message):
    """The limits for everybody, and the quota of each account."""

    everybody: Shaped[QuotaLimits] = Field(alias="Everybody")
    quotas: list[QuotaResponse] = Field(alias="Quotas")


@behavior("/dms/node/quota/get", request=QuotaRequest, response=QuotaResponse)
def quota_get(call: Call, request: QuotaRequest) -> QuotaResponse:
    """Return the limits of an account, and how much of them it uses."""
    account = resolve_identity(request.identity, ACCOUNT_HINT) if request.identity else call.invoker
    if account != call.invoker and not authorize(call.invoker, SET).allowed:
        raise not_found("identity", request.identity)
    limits, own, _ = load_account_limits(account)
    return _build_quota_response(account, limits, own, sum_quota_usage([account])[account.pk])


@behavior(
    "/dms/node/quota/set",
    request=QuotaSetRequest,
    response=QuotaResponse,
    changes=True,
    audit="change the limits of [{Identity:person}|everybody]",
)
def quota_change(call: Call, request: QuotaSetRequest) -> QuotaResponse:
    """Limit how much one account, or everybody, may use at the same time."""
    values, reasons = parse_quota_limits(request.model_dump())
    if reasons:
        raise Refusal("invalid_request", reasons[0].message, hint=reasons[0].hint, reasons=reasons)
    account = resolve_identity(request.identity, ACCOUNT_HINT) if request.identity else None
    row = set_quota(account, values)
    if account is None:
        limits = read_quota_limits(row)
        everybody = Identity(did="", name="everybody")
        return _build_quota_response(everybody, limits, limits, QuotaAmounts())
    limits, own, _ = load_account_limits(account)
    return _build_quota_response(account, limits, own, sum_quota_usage([account])[account.pk])


@behavior("/dms/node/quota/list", request=Empty, response=QuotaListResponse)
def quota_list(call: Call, request: Empty) -> QuotaListResponse:
    """List the limits and the use of every account."""
    people = list(query_account_holders())
    rows = {row.identity_id: read_quota_limits(row) for row in Quota.objects.all()}
    everybody, used = rows.get(None, AccountLimits()), sum_quota_usage(people)
    return QuotaListResponse(
        everybody=everybody.document(),
        quotas=[
            _build_quota_response(person, own.with_defaults(everybody), own, used[person.pk])
            for person in people
            for own in [rows.get(person.pk, AccountLimits())]
        ],
    )


def _build_quota_response(
    account: Identity, limits: AccountLimits, own: AccountLimits, used: QuotaAmounts
) -> QuotaResponse:
    return QuotaResponse(
        identity=account.did,
        name=account.name,
        limits=limits.document(),
        own=own.document(),
        used={name: getattr(used, name) for name in QuotaAmounts.__slots__},
    )
