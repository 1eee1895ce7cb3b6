"""The verb `peers list` over canned answers."""

from typing import Any

from dmsweb.cli.common.session import Session


class Canned(Session):
    """A session whose site knows so many sites, and tells 1,000 at a time."""

    def __init__(self, known: int) -> None:
        super().__init__()
        self.known = known

    def call(self, path: str, payload: Any = None, *, timeout_s: float | None = None) -> dict[str, Any]:
        begin = payload.get("Offset", 0)
        return {
            "Peers": list(range(begin, min(begin + payload["Limit"], self.known))),
            "Total": self.known,
        }


def test_paginated_peer_list_is_read_completely() -> None:
    assert Canned(2_500).whole("/dms/node/peers/list", "Peers")["Peers"] == list(range(2_500))
    assert Canned(0).whole("/dms/node/peers/list", "Peers") == {"Peers": [], "Total": 0}
