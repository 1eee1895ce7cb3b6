"""A weight and a preference can be set by their names in the glossary, and by those that responses use."""

from collections.abc import Iterator
from typing import Any

import pytest

from node.actors.invocation import invoke
from tests.support.node.messaging import LocalSite, create_local_site


@pytest.fixture
def here(db: None) -> Iterator[LocalSite]:
    with create_local_site() as made:
        yield made


def call(here: LocalSite, path: str, **payload: Any) -> dict[str, Any]:
    return invoke(identity=here.root, path=path, payload=payload, source="rest").wire()


@pytest.mark.parametrize("member", ["Weight", "Share"])
def test_queue_weight_can_be_set_under_both_names(here: LocalSite, member: str) -> None:
    answer = call(here, "/dms/node/queue/share", Name="person", **{member: 2})
    assert answer == {"Name": "person", "Share": 2.0, "UsedOfShare": 0.0}


@pytest.mark.parametrize(
    ("one", "other"), [("owner_percent", "owner_share"), ("owner_share", "owner_percent")]
)
def test_owner_share_preference_works_under_both_names(here: LocalSite, one: str, other: str) -> None:
    path = "/dms/node/preferences/set"
    assert call(here, path, Preferences={one: 50})["Preferences"] == {"owner_share": 50.0}
    assert call(here, path, Preferences={other: None})["Preferences"] == {}
