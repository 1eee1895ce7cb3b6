"""Finds the commands in a hint, and names the page that does the same.

A hint is written once, for the command line. A command that no page can replace, such as `up`, stays a command.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from dmsweb.cli.help.table import strip_noun
from node.pages.rules.states import ACTIONS


@dataclass(frozen=True, slots=True)
class CommandPage:
    """A page or a button on it. `of_deployment`: the route takes the deployment that the command names first."""

    label: str
    route: str
    of_deployment: bool = False


@dataclass(frozen=True, slots=True)
class HintCommand:
    """A command in a hint. `page` is None if it needs a terminal. `elsewhere`: it is meant for another site."""

    text: str
    page: CommandPage | None
    deployment: str = ""
    elsewhere: bool = False


def _map_commands(page: CommandPage | None, *commands: str) -> dict[str, CommandPage | None]:
    return dict.fromkeys(commands, page)


def _build_button_page(action: str, route: str = "deployment") -> CommandPage:
    return CommandPage(ACTIONS[action].word, route, of_deployment=True)


# The longest beginning of a command decides. The keys have a noun only if the command needs it.
PAGES: Final[Mapping[str, CommandPage | None]] = {
    "show": CommandPage("Overview", "deployment", of_deployment=True),
    "logs": CommandPage("Logs", "deployment-logs", of_deployment=True),
    "exec": CommandPage("Terminal", "deployment-terminal", of_deployment=True),
    "ssh": None,
    "cp": None,  # not everybody who sees a deployment may open its files
    "history": CommandPage("Versions", "deployment-versions", of_deployment=True),
    "cancel": CommandPage("Cancel the update", "deployment", of_deployment=True),
    "backups": CommandPage("Backups", "backups"),
    "compare": None,  # hints name its options
    "restore": None,
    "rollback": None,  # hints name its options, which no page has
    "promote": CommandPage("Promote", "deployment", of_deployment=True),
    "hook": CommandPage("Hook", "deployment-settings", of_deployment=True),
    "publish": CommandPage("Publish", "deployment-settings", of_deployment=True),
    **_map_commands(
        CommandPage("Network", "deployment-network", of_deployment=True), "subnet", "connect", "disconnect"
    ),
    "start": _build_button_page("start"),
    **_map_commands(_build_button_page("change", "deployment-change"), "apply", "resize"),
    "move": _build_button_page("move", "deployment-move"),
    "stop": _build_button_page("stop"),
    "delete": _build_button_page("delete"),
    **_map_commands(CommandPage("New deployment", "deployment-new"), "deploy", "plan", "validate"),
    **_map_commands(
        CommandPage("Deployments", "deployments"),
        "ps",
        "get deployments",
        "get allocations",
        "prune",
        "array",
    ),
    "schedules": CommandPage("Schedules", "schedules"),
    **_map_commands(CommandPage("Volumes", "volumes"), "volumes"),
    **_map_commands(CommandPage("Datasets", "datasets"), "volumes datasets", "volumes withdraw"),
    **_map_commands(
        CommandPage("Backups of volumes", "volumes-backups"), "volumes backups", "volumes restore"
    ),
    **_map_commands(CommandPage("Images", "images"), "image", "vm image"),
    **_map_commands(CommandPage("Secrets", "secrets"), "secrets", "registry"),
    **_map_commands(
        CommandPage("Machines", "nodes"),
        "machines",
        "get nodes",
        "onboard",
        "drain",
        "allow",
        "invite --worker",
    ),
    **_map_commands(CommandPage("Machines", "nodes"), "preferences", "capability", "benchmark", "firewall"),
    **_map_commands(CommandPage("Sites", "peers"), "invite", "join", "peers"),
    "connection": CommandPage("Settings", "settings"),
    **_map_commands(CommandPage("Costs", "costs"), "costs list"),
    **_map_commands(CommandPage("Contracts", "contracts"), "contract list"),
    **_map_commands(CommandPage("Budgets", "budgets"), "budget set"),
    **_map_commands(CommandPage("Lending", "lending"), "lending"),
    **_map_commands(CommandPage("Where my work runs", "work-places"), "own-machines", "accept-site"),
    **_map_commands(CommandPage("Messages", "messages"), "peers outgoing"),
    **_map_commands(CommandPage("People", "people"), "people", "roles"),
    **_map_commands(CommandPage("Teams", "teams"), "team"),
    **_map_commands(CommandPage("Notices", "notices"), "notice"),
    **_map_commands(CommandPage("API tokens", "tokens"), "people token"),
    **_map_commands(CommandPage("Capabilities", "capabilities"), "cap"),
    **_map_commands(
        None, "up", "down", "status", "doctor", "worker", "backup", "translate", "key", "actor", "forward"
    ),
    **_map_commands(
        None, "exec --url", "volumes copy", "volumes cancel", "people login-link", "people machine-user"
    ),
    **_map_commands(
        None,
        "cap new",
        "cap anchor",
        "cap remove",
        "service-token",
        "logger",
        "run",
        "template",
        "autostart",
        "install",
        "hand-over",
        "storage",
    ),
}

# Options that a hint names without a command, and the words for them on a page.
_OPTIONS: Final = (
    (re.compile(r"(?:\./)?dms deploy --queue\b"), "“Wait in the queue”"),
    (re.compile(r"\b(with|without) --queue\b"), r"\1 “Wait in the queue”"),
    (re.compile(r"(?<=queue) \(--queue\)"), ""),
    (re.compile(r"\(--queue\)"), "in the queue"),
    (re.compile(r"--after-end(?= waits)"), "“Start also if they have not succeeded”"),
    (re.compile(r" \(--deadline\)"), ""),
    (re.compile(r"to run: (?=(?:\./)?dms (?:machines )?allow\b)"), "to allow it on "),
    (re.compile(r"offers half of (its cores and memory); --cpu, [^;]* amounts"), r"lets you offer \1"),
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


def split_hint_commands(hint: str) -> Iterator[str | HintCommand]:
    """Yield the text and the commands of a hint, in their order."""
    for pattern, replacement in _OPTIONS:
        hint = pattern.sub(replacement, hint)
    position = 0
    for match in _COMMAND.finditer(hint):
        arguments = strip_noun(match[2].split())
        command = next((command for size in (2, 1) if (command := " ".join(arguments[:size])) in PAGES), None)
        if command is None and not match[0].lstrip("`").startswith("./"):
            continue  # an installed site calls its command `dms`, which is also a word
        before = hint[position : match.start()]
        yield before
        yield HintCommand(
            match[0].strip("`"),
            PAGES[command] if command and not before.endswith(_BY_HAND_BEFORE) else None,
            deployment=next(filter(_ID.fullmatch, arguments[1:2]), ""),
            elsewhere=bool(_ELSEWHERE_BEFORE.search(before) or _ELSEWHERE_AFTER.match(hint, match.end())),
        )
        position = match.end()
    yield hint[position:]
