"""Scores and bans, kept over a restart in a JSON file. An unreadable file is replaced."""

import json
import logging
from pathlib import Path

from capabilities.rules.atomic_files import PRIVATE, write_atomically
from node.p2p.scores import PeerScore, ScoreEvent

logger = logging.getLogger(__name__)
FORMAT_VERSION = 1


def load_peer_scores(path: Path) -> list[PeerScore]:
    """Return the stored scores; none when there is no readable file."""
    try:
        document = json.loads(path.read_bytes())
        return [_parse_score(row) for row in document["scores"]] if document["form"] == FORMAT_VERSION else []
    except FileNotFoundError:
        return []
    except (OSError, ValueError, KeyError, TypeError) as error:
        logger.warning("the scores in %s cannot be read, and begin anew: %s", path, error)
        return []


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
    try:
        write_atomically(path, json.dumps({"form": FORMAT_VERSION, "scores": documents}), mode=PRIVATE)
    except OSError as error:
        logger.warning("the scores cannot be kept in %s: %s", path, error)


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
