"""The form that proposes a contract."""

from datetime import UTC, date, datetime, time, timedelta
from typing import Any, Final

from django import forms

from capabilities.rules.refusal import Reason
from capabilities.rules.times import parse_span_seconds
from deployments.costs.rules.draft import TITLES, ContractDraft
from deployments.costs.rules.signed_documents import YEARS
from deployments.costs.rules.terms import (
    FEE_PATTERN,
    MODEL_FIELDS,
    NOTICE_MAX_S,
    RESOURCE_FEES,
    TERMS_MAX,
    Model,
)
from node.machines.rules.quantities import parse_bytes, parse_centicores
from node.models import Peer
from node.pages.forms import BehaviorForm
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import CURRENCY_PATTERN

# The field for each fee of a resource.
FEES: Final = dict(zip(("core_fee", "memory_fee", "disk_fee", "gpu_fee"), RESOURCE_FEES, strict=True))


def _build_fee_field(label: str) -> forms.RegexField:
    return forms.RegexField(
        FEE_PATTERN,
        label=label,
        required=False,
        strip=True,
        error_messages={"invalid": "Write a number with a point and at most 8 decimals, such as 0.05."},
        widget=forms.TextInput(attrs={"inputmode": "decimal", "autocomplete": "off"}),
    )


def _build_date_field(label: str, help_text: str, *, required: bool) -> forms.DateField:
    widget = forms.DateInput(attrs={"type": "date"})
    return forms.DateField(label=label, help_text=help_text, required=required, widget=widget)


def _build_choices(*words: str) -> list[tuple[str, str]]:
    return [(word, word) for word in words]


class ContractForm(BehaviorForm):
    """The terms of a contract. Only the fields of the chosen way to pay count."""

    site = forms.ChoiceField(label="Other site")
    role = forms.ChoiceField(
        label="Whose machines", choices=[("requestor", "Theirs: we pay"), ("provider", "Ours: they pay")]
    )
    model = forms.ChoiceField(
        label="Way to pay", choices=[(payment_model.value, title) for payment_model, title in TITLES.items()]
    )
    currency = forms.RegexField(
        f"(?i)^{CURRENCY_PATTERN}$",
        label="Currency",
        initial="EUR",
        strip=True,
        error_messages={"invalid": "Write 2 to 10 letters, such as EUR."},
    )
    fee = _build_fee_field("Amount")
    core_fee = _build_fee_field("For a core")
    memory_fee = _build_fee_field("For a GiB of memory")
    disk_fee = _build_fee_field("For a GiB of disk")
    gpu_fee = _build_fee_field("For a GPU")
    unit = forms.ChoiceField(
        label="For each", choices=_build_choices("hour", "minute", "second"), required=False
    )
    periods = forms.IntegerField(label="Due every", initial=1, min_value=1, max_value=1_000, required=False)
    period = forms.ChoiceField(
        label="Period",
        choices=[("month", "month of 30 days"), *_build_choices("week", "day", "hour", "minute")],
        required=False,
    )
    cores = forms.CharField(label="Cores", required=False, max_length=20)
    memory = forms.CharField(label="Memory", required=False, max_length=20, help_text="Such as 64GiB")
    disk = forms.CharField(label="Disk", required=False, max_length=20, help_text="Such as 1TiB")
    gpus = forms.IntegerField(label="GPUs", required=False, min_value=0, max_value=1_000_000)
    start = _build_date_field("First day", "Empty: as soon as both have signed", required=False)
    end = _build_date_field("Last day", "Days are in UTC", required=True)
    notice = forms.CharField(
        label="Notice",
        initial="7d",
        required=False,
        max_length=20,
        help_text="Such as 7d. Empty: nobody can end it early",
    )
    text = forms.CharField(
        label="Further terms",
        required=False,
        max_length=TERMS_MAX,
        widget=forms.Textarea(attrs={"rows": 3}),
        help_text="Both sites sign this text. Nothing enforces it.",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        names, field = SiteNames(), self.fields["site"]
        assert isinstance(field, forms.ChoiceField)
        self.sites = [
            (did, names.name(did))
            for did in Peer.objects.filter(blocked_at=None).values_list("did", flat=True)
        ]
        field.choices = self.sites

    def clean_notice(self) -> float | None:
        """Return the notice period in seconds."""
        text = self.cleaned_data["notice"].replace(" ", "")
        notice_s = 0.0 if text == "0" else parse_span_seconds(text)
        if text and (notice_s is None or not 0 <= notice_s <= NOTICE_MAX_S):
            raise forms.ValidationError("Write a time of at most a year, such as 7d, 12h or 0.")
        return notice_s

    def clean(self) -> None:
        """Check what depends on the way to pay, the sizes and the days."""
        data = self.cleaned_data
        by_resources = data.get("model") == Model.RESOURCES
        needed = list(FEES) if by_resources else ["fee"]
        if not any(data.get(name) or name in self.errors for name in needed):
            self.add_error(
                needed[0], "Give at least one of these amounts." if by_resources else "Give the amount."
            )
        for name, read in (("cores", parse_centicores), ("memory", parse_bytes), ("disk", parse_bytes)):
            try:
                if data.get(name) and not read(data[name], name):
                    self.add_error(name, "Give more than 0, or leave it empty.")
            except ValueError as error:
                self.add_error(name, str(error))
        for name in ("start", "end"):
            if data.get(name) and data[name].year not in YEARS[:-1]:
                self.add_error(name, f"Give a year from {YEARS[0]} to {YEARS[-2]}.")

    def to_draft(self) -> ContractDraft:
        """Return the contract of a valid form."""
        data, model = self.cleaned_data, Model(self.cleaned_data["model"])
        model_fields = MODEL_FIELDS[model]
        return ContractDraft(
            site=data["site"],
            provides=data["role"] == "provider",
            model=model,
            currency=data["currency"],
            fee="" if model is Model.RESOURCES else data["fee"],
            resource_fees={
                field_name: data[name] for name, field_name in FEES.items() if field_name in model_fields
            },
            unit=data["unit"] if {"time_unit", "resource_time_unit"}.intersection(model_fields) else "",
            period=data["period"] if "payment_period" in model_fields else "",
            periods=data["periods"] if "payment_period" in model_fields else None,
            cores=data["cores"],
            memory=data["memory"],
            disk=data["disk"],
            gpus=data["gpus"],
            start=data["start"] and _to_utc_midnight(data["start"]),
            end=_to_utc_midnight(data["end"] + timedelta(days=1)),
            notice_s=data["notice"],
            text=data["text"],
        )

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the one fault that only the behavior finds."""
        return "end" if reason.path == "duration.end_date" else None


def _to_utc_midnight(day: date) -> datetime:
    return datetime.combine(day, time(), UTC)
