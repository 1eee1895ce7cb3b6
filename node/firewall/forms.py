"""The form that changes a rule of a node's firewall."""

import re
from typing import Any, Final

from django import forms

from capabilities.rules.refusal import Reason
from node.firewall.rules.openings import EXAMPLES
from node.firewall.rules.policy import REACH_DESCRIPTIONS
from node.pages.forms import BehaviorForm

_FIELDS: Final = {"For": "whom", "Reach": "reach", "Allow": "allow"}


class FirewallRuleForm(BehaviorForm):
    """A subject, its reach, and addresses to allow."""

    whom = forms.CharField(max_length=160, label="Work of")
    reach = forms.ChoiceField(
        required=False,
        label="Reaches",
        choices=[
            ("", "as it does now"),
            *((reach.value, label) for reach, label in REACH_DESCRIPTIONS.items()),
            ("usual", "as usual"),
        ],
    )
    allow = forms.CharField(
        required=False,
        label="And also these addresses",
        help_text=f"Separate them by commas. Examples: {EXAMPLES}.",
    )

    def payload(self) -> dict[str, Any]:
        """Return the request for /dms/firewall/set."""
        data = self.cleaned_data
        return {
            "For": data["whom"],
            "Reach": data["reach"] or None,
            "Allow": re.findall(r"[^,\s]+", data["allow"]),
        }

    def find_field_name(self, reason: Reason) -> str | None:
        """Return the field of the member that a reason names."""
        return _FIELDS.get(reason.path)
