"""Turns the answers of a form or of a command into the request for a contract."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from deployments.costs.rules.terms import MODEL_FIELDS, NS, Model
from node.machines.rules.quantities import centicores_to_cores, parse_bytes, parse_centicores

TITLES: Final = {
    Model.RESOURCES: "By resources and time",
    Model.TIME: "By the time of each service or task",
    Model.PERIODIC: "By the time of each deployment, billed regularly",
    Model.ALLOCATION: "Once for each service or task",
    Model.DEPLOYMENT: "Once for each deployment",
    Model.RENTAL: "Fixed rent",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ContractDraft:
    """A contract as a person asks for it. `fee` and `unit` go to the members that the model has for them."""

    site: str
    provides: bool  # this site is the provider
    model: Model
    currency: str
    fee: str = ""
    resource_fees: Mapping[str, str] = field(default_factory=dict)
    unit: str = ""
    period: str = ""
    periods: int | None = None
    cores: str = ""
    memory: str = ""
    disk: str = ""
    gpus: int | None = None
    start: datetime | None = None
    end: datetime
    notice_s: float | None = 0.0  # None: nobody may end it early
    text: str = ""

    def to_request(self) -> dict[str, object]:
        """Return the request of /dms/tokenomics/contract/create. Raise ValueError for a size that cannot be read."""
        model_fields = MODEL_FIELDS[self.model]
        unit = next((name for name in model_fields if name in ("time_unit", "resource_time_unit")), "")
        payment = {
            "payment_model": self.model.value,
            "pricing_currency": self.currency.strip().upper(),
            "fee_per_time_unit" if self.model is Model.RESOURCES else model_fields[0]: self.fee,
            **self.resource_fees,
            unit or "time_unit": self.unit or (unit and "hour"),
            "payment_period": self.period or ("payment_period" in model_fields and "month"),
            "payment_period_count": self.periods,
        }
        limits = {
            "cpu": {"cores": centicores_to_cores(parse_centicores(self.cores))} if self.cores else None,
            "ram": {"size": parse_bytes(self.memory, "memory")} if self.memory else None,
            "disk": {"size": parse_bytes(self.disk, "disk")} if self.disk else None,
            "gpus": self.gpus,
        }
        return {
            "participants": {"requestor" if self.provides else "provider": self.site},
            "payment_details": {name: value for name, value in payment.items() if value},
            "resource_configuration": {name: value for name, value in limits.items() if value is not None},
            "duration": {"end_date": self.end.isoformat()}
            | ({"start_date": self.start.isoformat()} if self.start else {}),
            "termination_option": {
                "allowed": self.notice_s is not None,
                "notice_period": int(self.notice_s or 0) * NS,
            },
            "contract_terms": self.text,
        }
