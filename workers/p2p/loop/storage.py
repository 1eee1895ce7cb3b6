"""Scores, bans and members, kept over a restart in one JSON file each.

An unreadable file is replaced. Files contain times of the wall clock; members in memory have times of the loop's clock.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, TypeVar

from capabilities.config.numbers import NUMBERS
from node.network.claims import MemberClaim
from node.network.members import RosterMember
from node.network.scores import PeerScore, ScoreEvent

logger = logging.getLogger(__name__)
FORMAT_VERSION = 1
T = TypeVar("T")


def load_peer_scores(path: Path) -> list[PeerScore]:
    """Return the stored scores; none when there is no readable file."""
    return _read(path, "scores", lambda document: [_parse_score(row) for row in document["scores"]])


def save_peer_scores(path: Path, rows: list[PeerScore]) -> None:
    """Store the scores. A failure is logged, and the next change tries again."""
    documents = [
        {
            "peer": row.peer,
            "at": row.at,
            "counts": {deed.value: count for deed, count in row.counts.items()},
            "bans": row.bans,
            "banned_until": row.banned_until,
            "ban_reason": row.ban_reason,
        }
        for row in rows
    ]
    _write(path, "scores", {"scores": documents})


def load_network_members(path: Path, now: float, wall: float) -> list[RosterMember]:
    """Return the stored members; `now` and `wall`: the times of the loop's clock and the wall clock.

    This host heard nobody while it was down: suspected members get that much more time to refute. A file older than a
    day is ignored: other members may have forgotten by then who is gone, and would believe that it is there.
    """

    def parse_members(document: dict[str, Any]) -> list[RosterMember]:
        lost_s = max(0.0, wall - float(document["at"]))
        if lost_s > NUMBERS.member_gone_kept_s:
            return []
        return [_parse_member(row, now - wall, lost_s) for row in document["members"]]

    return _read(path, "members", parse_members)


def save_network_members(path: Path, rows: Iterable[RosterMember], now: float, wall: float) -> None:
    """Store the members for `load_network_members`."""
    documents = [
        {
            "claim": row.claim.document(),
            "since": row.since - now + wall,
            "evidence": row.evidence,
            "seen": None if row.seen is None else row.seen - now + wall,
            "forgiven_s": row.forgiven_s,
        }
        for row in rows
    ]
    _write(path, "members", {"at": wall, "members": documents})


def _read(path: Path, label: str, parse_rows: Callable[[dict[str, Any]], list[T]]) -> list[T]:
    try:
        document = json.loads(path.read_bytes())
        return parse_rows(document) if document["form"] == FORMAT_VERSION else []
    except FileNotFoundError:
        return []
    except (OSError, ValueError, KeyError, TypeError) as error:
        logger.warning("the %s in %s cannot be read, and begin anew: %s", label, path, error)
        return []


def _write(path: Path, label: str, document: dict[str, Any]) -> None:
    fresh = path.with_name(f".{path.name}.new")
    try:
        fresh.write_text(json.dumps({"form": FORMAT_VERSION} | document))
        fresh.chmod(0o600)
        os.replace(fresh, path)  # noqa: PTH105
    except OSError as error:
        logger.warning("the %s cannot be kept in %s: %s", label, path, error)


def _parse_member(row: dict[str, Any], ahead_s: float, lost_s: float) -> RosterMember:
    seen = row["seen"]
    return RosterMember(
        MemberClaim.parse(row["claim"]),
        float(row["since"]) + ahead_s,
        str(row["evidence"]),
        None if seen is None else float(seen) + ahead_s,
        forgiven_s=float(row["forgiven_s"]) + lost_s,
    )


def _parse_score(row: dict[str, object]) -> PeerScore:
    counts = row["counts"]
    if not isinstance(counts, dict):
        raise TypeError("counts are no mapping")
    return PeerScore(
        str(row["peer"]),
        float(str(row["at"])),
        {ScoreEvent(deed): float(count) for deed, count in counts.items()},
        int(str(row["bans"])),
        float(str(row["banned_until"])),
        str(row["ban_reason"]),
    )
