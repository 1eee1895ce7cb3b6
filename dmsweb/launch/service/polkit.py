"""The polkit rule that lets a site keep its machine awake. Without it, only a user who is logged in may do so."""

import json
from pathlib import Path

RULES = Path("/etc/polkit-1/rules.d")
TEXT = """\
// Written by dmsweb, which keeps this machine awake while work runs if its owner has agreed.
polkit.addRule(function (action, subject) {{
    if (action.id === "org.freedesktop.login1.inhibit-block-sleep" && subject.user === {user}) {{
        return polkit.Result.YES;
    }}
}});
"""


def get_rule_path(unit_name: str) -> Path:
    """Return the file with the rule for the user of a unit."""
    return RULES / f"60-{unit_name}.rules"


def render_rule(user: str) -> str:
    """Return the rule that lets a user block sleep."""
    return TEXT.format(user=json.dumps(user))
