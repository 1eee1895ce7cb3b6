"""Finds the commands in a hint, and names the page that does the same.

A hint is written once, for the command line. A command that no page can replace, such as `up`, stays a command.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from node.pages.rules.states import ACTIONS


@dataclass(frozen=True, slots=True)
class Page:
    """A page or a button on it. `of_deployment`: the route takes the deployment that the command names first."""

    label: str
    route: str
    of_deployment: bool = False


@dataclass(frozen=True, slots=True)
class Command:
    """A command in a hint. `page` is None if it needs a terminal. `elsewhere`: it is meant for another site."""

    text: str
    page: Page | None
    deployment: str = ""
    elsewhere: bool = False


def _each(page: Page | None, *verbs: str) -> dict[str, Page | None]:
    return dict.fromkeys(verbs, page)


def _button(action: str, route: str = "deployment") -> Page:
    return Page(ACTIONS[action].word, route, of_deployment=True)


# The longest beginning of a command decides.
PAGES: Final[Mapping[str, Page | None]] = {
    "show": Page("Overview", "deployment", of_deployment=True),
    "logs": Page("Logs", "deployment-logs", of_deployment=True),
    "exec": Page("Terminal", "deployment-terminal", of_deployment=True),
    "history": Page("Versions", "deployment-versions", of_deployment=True),
    "cancel": Page("Cancel the update", "deployment", of_deployment=True),
    "backups": Page("Backups", "backups"),
    "restore": None,
    "rollback": None,  # hints name its options, which no page has
    "promote": Page("Promote", "deployment", of_deployment=True),
    "hook": Page("Hook", "deployment-settings", of_deployment=True),
    "publish": Page("Publish", "deployment-settings", of_deployment=True),
    **_each(Page("Network", "deployment-network", of_deployment=True), "subnet", "connect", "disconnect"),
    "start": _button("start"),
    "apply": _button("change", "deployment-change"),
    "move": _button("move", "deployment-move"),
    **_each(_button("stop"), "stop", "shutdown"),
    **_each(Page("New deployment", "deployment-new"), "deploy", "plan", "validate"),
    **_each(Page("Deployments", "deployments"), "ps", "get deployments", "get allocations", "prune", "array"),
    "schedule": Page("Schedules", "schedules"),
    **_each(Page("Volumes", "volumes"), "volume"),
    **_each(Page("Backups of volumes", "volumes-backups"), "volume backups", "volume restore"),
    **_each(Page("Images", "images"), "image", "vm image"),
    **_each(Page("Secrets", "secrets"), "secret", "registry"),
    **_each(
        Page("Machines", "nodes"), "machines", "get nodes", "onboard", "drain", "allow", "invite --worker"
    ),
    **_each(Page("Machines", "nodes"), "preferences", "capability", "benchmark", "firewall"),
    **_each(Page("Sites", "peers"), "invite", "join", "peers"),
    **_each(Page("Costs", "costs"), "statement list"),
    **_each(Page("Contracts", "contracts"), "contract list"),
    **_each(Page("Budgets", "budgets"), "budget set"),
    **_each(Page("Lending", "lending"), "lending"),
    **_each(Page("Where my work runs", "work-places"), "own-machines", "accept-site"),
    **_each(Page("Messages", "messages"), "peers outgoing"),
    **_each(Page("People", "people"), "user", "role"),
    **_each(Page("Teams", "teams"), "team"),
    **_each(Page("Notices", "notices"), "notice"),
    **_each(Page("API tokens", "tokens"), "user token"),
    **_each(Page("Capabilities", "capabilities"), "cap"),
    **_each(
        None, "up", "down", "status", "doctor", "worker", "backup", "translate", "key", "actor", "forward"
    ),
    **_each(None, "exec --url", "volume copy", "volume cancel", "user login-link", "user machine-user"),
    **_each(
        None,
        "cap new",
        "cap anchor",
        "cap remove",
        "service-token",
        "logger",
        "run",
        "site template",
        "install",
    ),
}

# Options that a hint names without a command, and the words for them on a page.
_OPTIONS: Final = (
    (re.compile(r"(?:\./)?dms deploy --queue\b"), "“Wait in the queue”"),
    (re.compile(r"\b(with|without) --queue\b"), r"\1 “Wait in the queue”"),
    (re.compile(r"(?<=queue) \(--queue\)"), ""),
    (re.compile(r"\(--queue\)"), "in the queue"),
    (re.compile(r" \(--deadline\)"), ""),
    (re.compile(r"to run: (?=(?:\./)?dms allow\b)"), "to allow it on "),
    (re.compile(r"; --cpu, --ram and --disk set other amounts"), ", or other amounts"),
)
# A command ends where the sentence goes on.
_GOES_ON: Final = (
    "and|or|at|on|in|there|here|shows|lists|says?|tells|prints|starts|ends|deletes|copies|creates|makes|changes|"
    "deploys|runs|keeps|leaves|offers|lets|takes?|wrote|gives|sets|allows"
)
_WORD: Final = r"""(?:'[^']*'|"[^"]*"|[^\s,;()`]*[^\s,;()`.:])"""
_COMMAND: Final = re.compile(
    rf"(`)?(?<![\w/.-])(?:\./)?dms((?: (?!(?:{_GOES_ON})(?!\.?[\w-])){_WORD})+)(?(1)`)"
)
_ID: Final = re.compile(r"[0-9a-f]{8,64}")
_ELSEWHERE_BEFORE: Final = re.compile(r"(?:\bthere|(?:^|, )at [^:]+): $|to allow it on $")
# The hint says that no page can do this, for example because a person has to unlock a key.
_BY_HAND_BEFORE: Final = "on the machine itself: "
_ELSEWHERE_AFTER: Final = re.compile(r" (?:there|at th(?:at|e other) site)\b")


def pieces(hint: str) -> Iterator[str | Command]:
    """Yield the text and the commands of a hint, in their order."""
    for pattern, words in _OPTIONS:
        hint = pattern.sub(words, hint)
    done = 0
    for found in _COMMAND.finditer(hint):
        words_of = found[2].split()
        verb = next((verb for size in (2, 1) if (verb := " ".join(words_of[:size])) in PAGES), None)
        if verb is None and not found[0].lstrip("`").startswith("./"):
            continue  # an installed site calls its command `dms`, which is also a word
        before = hint[done : found.start()]
        yield before
        yield Command(
            found[0].strip("`"),
            PAGES[verb] if verb and not before.endswith(_BY_HAND_BEFORE) else None,
            deployment=next(filter(_ID.fullmatch, words_of[1:2]), ""),
            elsewhere=bool(_ELSEWHERE_BEFORE.search(before) or _ELSEWHERE_AFTER.match(hint, found.end())),
        )
        done = found.end()
    yield hint[done:]
