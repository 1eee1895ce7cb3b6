"""What people type has one name in the glossary, and its former name still works."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from capabilities.config.numbers import FORMER_VARIABLES, Numbers
from node.actors.invocation import invoke
from tests.support.node.messaging import LocalSite, create_local_site


@pytest.fixture
def here(db: None) -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


def call(here: LocalSite, path: str, **payload: Any) -> dict[str, Any]:
    return invoke(identity=here.root, path=path, payload=payload, source="rest").wire()


@pytest.mark.parametrize("member", ["Weight", "Share"])
def test_queue_weight_can_be_set_under_its_old_and_new_name(here: LocalSite, member: str) -> None:
    answer = call(here, "/dms/node/queue/share", Name="person", **{member: 2})
    assert answer == {"Name": "person", "Share": 2.0, "UsedOfShare": 0.0}


@pytest.mark.parametrize(
    ("one", "other"), [("owner_percent", "owner_share"), ("owner_share", "owner_percent")]
)
def test_owner_share_preference_works_under_its_old_and_new_name(
    here: LocalSite, one: str, other: str
) -> None:
    path = "/dms/node/preferences/set"
    assert call(here, path, Preferences={one: 50})["Preferences"] == {"owner_share": 50.0}
    assert call(here, path, Preferences={other: None})["Preferences"] == {}


@pytest.mark.parametrize(("present", "former"), FORMER_VARIABLES.items())
def test_setting_is_read_under_both_names_and_the_new_one_wins(present: str, former: str) -> None:
    name = present.removeprefix("DMS_").lower()
    assert getattr(Numbers.from_environment({former: "37"}), name) == 37
    assert getattr(Numbers.from_environment({former: "37", present: "38"}), name) == 38
