"""Takes `here` and `node1` out of sentences. `run`, templates and compose files give their ensemble node these names.

Stored reasons keep them for programs. `here` is also a word, and a machine may be called `node1`, so each pattern has
the words beside the name.
"""

from __future__ import annotations

import re
from typing import Final

INNER_NAMES: Final = frozenset({"here", "node1"})
LABEL: Final = "the workload"
_BEGIN: Final = r"(?<![\w./:=~$'\"`-])"
_NAME: Final = rf"{_BEGIN}(?:here|node1)(?![\w/=-]|[.:]\S)"
_NAMES: Final = r"[\w-]{1,63}(?:, [\w-]{1,63}){0,99}"
_BEFORE: Final = (
    "placing|not placed:|answered for|a place for|standby of|takes over|the volumes of|the rest of|a move of|"
    "nothing of|bids for|it already has|moves|moving"
)
_AFTER: Final = (
    r"cannot be placed|(?:has|would have) \d+ of \d+ standby|runs on .{1,64} now|waits for .{1,64}, which has its|"
    "would wait for its|begins with an empty|uses an older copy|is about to start on|has `failure_recovery"
)
_NODE_LISTS: Final = (
    re.compile(rf"\b(?:{_BEFORE}) (?P<names>{_NAMES})(?![\w/=-]|\.\S)"),
    re.compile(rf"{_BEGIN}(?P<names>{_NAMES}) (?:{_AFTER})"),
)
_ONLY_NODE: Final = re.compile(rf"(?<=not placed: ){_NAME}: |(?<=answered) for {_NAME}$")
# node1.lab.example is the name of a host.
_PREFIX: Final = rf"{_BEGIN}(?:here|node1)\.(?=\w[\w-]*+(?!/|[.:]\w))"
_PREFIX_OF_ALLOCATION: Final = re.compile(
    rf"(allocation |(?:port \d+|disk limit|results) of ){_PREFIX}|{_PREFIX}(?=[\w~-]+ (?:does not run|has ended|"
    "has no network|runs in a|cannot reach|is (?:no container|pending|running|stopped|completed|failed|node lost)))"
)


def hide_inner_names(text: str, *, may_name_files: bool = False) -> str:
    """Return a sentence without inner names. If it `may_name_files`, a word such as `here.txt` stays."""
    if not any(name in text for name in INNER_NAMES):
        return text
    text = _ONLY_NODE.sub("", text)
    for pattern in _NODE_LISTS:
        text = pattern.sub(_replace_in_list, text)
    return _PREFIX_OF_ALLOCATION.sub(r"\1", text) if may_name_files else re.sub(_PREFIX, "", text)


def format_subject(subject: str, default: str = "") -> str:
    """Return the name of an ensemble node or an allocation for people; `default` for an inner name."""
    return default if subject in INNER_NAMES else hide_inner_names(subject)


def _replace_in_list(match: re.Match[str]) -> str:
    if re.search(r"\bnode[02-9]", match["names"]):  # a person has numbered these nodes
        return match[0]
    return match[0].replace(match["names"], re.sub(_NAME, LABEL, match["names"]), 1)
