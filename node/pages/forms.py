"""The base of forms whose values a behavior checks."""

from django import forms

from capabilities.rules.refusal import Reason, Refusal


class BehaviorForm(forms.Form):
    """A form that shows the refusal of its behavior as its own errors."""

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the name of the field that a reason is about; None puts it on top of the form."""
        return reason.path if reason.path in self.fields else None

    def add_refusal_errors(self, refusal: Refusal) -> None:
        """Put each reason of a refusal at its field."""
        for reason in refusal.reasons:
            self.add_error(self.find_field_name(reason), _describe_reason(reason))
        if not refusal.reasons:
            self.add_error(None, refusal.detail_with_hint)


def _describe_reason(reason: Reason) -> str:
    text = reason.message
    if reason.needed and reason.available and reason.needed not in text:
        text += f" ({reason.needed} wanted, {reason.available} possible)"
    return f"{text}: {reason.hint}" if reason.hint else text
