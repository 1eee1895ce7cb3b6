"""The form on a node's page that gives an allowance."""

from typing import Any

from django import forms

from capabilities.rules.refusal import Reason
from node.allowances.rules import ALLOWANCES
from node.pages.forms import BehaviorForm

# The form's field for each member of the request that a refusal names.
_FIELDS = {"Allowance": "allowance", "Path": "path", "For": "whom"}


class AllowanceForm(BehaviorForm):
    """An allowance and whom it is for."""

    allowance = forms.CharField(required=False, max_length=40, label="Allow workloads to")
    path = forms.CharField(
        required=False,
        max_length=600,
        label="Path or image",
        help_text="Applies only to folders, devices and images. Give one folder, such as /srv/media, or "
        "/srv/media:ro to allow reading only, one device, such as /dev/dri, or one image, such as thesis:1. "
        "Leave it empty to allow all of them.",
    )
    whom = forms.CharField(
        required=False,
        label="For",
        help_text="Names of people, or of teams as ORGANISATION/TEAM, separated by commas. Write everybody to include "
        "other sites. Leave it empty to give the allowance to yourself, or one for guests to everybody.",
    )
    choices = tuple((name, meaning.lets) for name, meaning in ALLOWANCES.items())

    def payload(self) -> dict[str, Any]:
        """Return the request for /dms/allowance/give or /dms/allowance/withdraw."""
        data = self.cleaned_data
        whom = [name.strip() for name in data["whom"].split(",") if name.strip()]
        return {"Allowance": data["allowance"], "Path": data["path"], "For": whom}

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the member that a reason names."""
        return _FIELDS.get(reason.path)
