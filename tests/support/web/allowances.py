"""Invoke the behaviors that give and withdraw allowances."""

import pytest

from node.actors import invocation
from node.outside import OUTSIDE

GIVE, WITHDRAW, LIST = (f"/dms/allowance/{name}" for name in ("give", "withdraw", "list"))


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", None)


def ask(who, path, **payload):
    return invocation.invoke(identity=who, path=path, payload=payload, source="rest").wire()
