"""Read the warnings of a command that asks before it acts."""

import pytest

from capabilities.rules.refusal import Refusal
from node.actors.impact import Impact
from node.actors.invocation import invoke


def collect_warnings(caller, path, *, ask_first=False, **payload):
    impact = Impact(ask_first)
    invoke(identity=caller, path=f"/dms/{path}", payload=payload, source="rest", impact=impact)
    return impact.warnings


def decline_command(caller, path, **payload):
    """Return the warnings of a command that asks first, and so changes nothing."""
    with pytest.raises(Refusal) as raised:
        collect_warnings(caller, path, ask_first=True, **payload)
    assert raised.value.code == "affects_work", raised.value.detail_with_hint
    return "\n".join(raised.value.to_problem()["AffectedWork"])
