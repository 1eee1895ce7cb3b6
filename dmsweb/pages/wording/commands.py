"""Finds the commands in a hint, and names the page that does the same.

A hint is written once, for the command line. A command that no page can replace, such as `up`, stays a command.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from dmsweb.cli.help.table import strip_noun
from node.pages.rules.states import ACTIONS


@dataclass(frozen=True, slots=True)
class CommandPage:
    """A page or a button on it. `of_deployment`: the route takes the deployment that the command names first."""

    label: str
    route: str
    of_deployment: bool = False
    kind: Literal["page", "button"] = "page"


@dataclass(frozen=True, slots=True)
class HintCommand:
    """A command in a hint. `page` is None if it needs a terminal. `elsewhere`: it is meant for another site.

    `in_clause`: it is the subject or an object of the sentence, where a page's bare name would read as a word.
    """

    text: str
    page: CommandPage | None
    deployment: str = ""
    elsewhere: bool = False
    in_clause: bool = False


def _map_commands(page: CommandPage | None, *commands: str) -> dict[str, CommandPage | None]:
    return dict.fromkeys(commands, page)


def _build_button(label: str, route: str = "deployment") -> CommandPage:
    return CommandPage(label, route, of_deployment=True, kind="button")


# The longest beginning of a command decides. The keys have a noun only if the command needs it.
PAGES: Final[Mapping[str, CommandPage | None]] = {
    "show": CommandPage("Overview", "deployment", of_deployment=True),
    "logs": CommandPage("Logs", "deployment-logs", of_deployment=True),
    "exec": CommandPage("Terminal", "deployment-terminal", of_deployment=True),
    "ssh": None,
    "cp": None,  # not everybody who sees a deployment may open its files
    "history": CommandPage("Versions", "deployment-versions", of_deployment=True),
    "cancel": _build_button("Cancel the update"),
    "backups": CommandPage("Backups", "backups"),
    "compare": None,  # hints name its options
    "restore": None,
    "rollback": None,  # hints name its options, which no page has
    "promote": _build_button("Promote"),
    "hook": CommandPage("Hook", "deployment-settings", of_deployment=True),
    "publish": CommandPage("Publish", "deployment-settings", of_deployment=True),
    **_map_commands(
        CommandPage("Network", "deployment-network", of_deployment=True), "subnet", "connect", "disconnect"
    ),
    "start": _build_button(ACTIONS["start"].word),
    **_map_commands(_build_button(ACTIONS["change"].word, "deployment-change"), "apply", "resize"),
    "move": _build_button(ACTIONS["move"].word, "deployment-move"),
    "stop": _build_button(ACTIONS["stop"].word),
    "delete": _build_button(ACTIONS["delete"].word),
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
        "invite --host",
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
# A hint that names one of these options is about that option, and the page alone would do something else.
_TERMINAL_OPTIONS: Final = frozenset({"--no-resume", "--stop", "--replace", "--help", "-f"})
# A page does these things itself.
_PAGE_VERBS: Final = "shows|lists|says?|tells|prints|has|asks|lets"
# On a page, the reader does these.
_READER_VERBS: Final = (
    "starts|ends|stops|deletes|removes|frees|copies|creates|adds|makes|changes|deploys|submits|runs|keeps|leaves|"
    "offers|takes|gives|sets|allows"
)
# A command ends where the sentence goes on.
_GOES_ON: Final = f"and|or|at|on|in|there|here|while|take|wrote|does|{_PAGE_VERBS}|{_READER_VERBS}"
_VERB_AFTER: Final = re.compile(
    rf"((?: here| there| at th(?:at|e other) site)? )(?:({_READER_VERBS})|{_PAGE_VERBS}|does)\b"
)
_WORD: Final = r"""(?:'[^']*'|"[^"]*"|[A-Z]+\.\.\.|[^\s,;()`]*[^\s,;()`.:])"""
_COMMAND: Final = re.compile(
    rf"(`)?(?<![\w/.-])(?:\./)?dms((?: (?!(?:{_GOES_ON})(?!\.?[\w-])){_WORD})+)(?(1)`)"
)
_ID: Final = re.compile(r"[0-9a-f]{8,64}")
_ELSEWHERE_BEFORE: Final = re.compile(r"(?:\bthere|(?:^|, )at [^:]+): $|to allow it on $")
# The hint says that no page can do this, for example because a person has to unlock a key.
_BY_HAND_BEFORE: Final = re.compile(r"on the machine itself: $|\bpage\b[^.;:]* or with $")
_BY_HAND_AFTER: Final = re.compile(r", in the folder | take the folder ")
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
        before, position = hint[position : match.start()], match.end()
        page = PAGES[command] if command else None
        if (
            page is None
            or not _TERMINAL_OPTIONS.isdisjoint(arguments)
            or _BY_HAND_BEFORE.search(before)
            or _BY_HAND_AFTER.match(hint, position)
        ):
            yield before
            yield HintCommand(match[0].strip("`"), None, _find_deployment_id(arguments))
            continue
        verb = _VERB_AFTER.match(hint, position)
        is_elsewhere = _ELSEWHERE_BEFORE.search(before) or _ELSEWHERE_AFTER.match(hint, position)
        yield _adapt_words_before(before, page)
        yield HintCommand(
            match[0].strip("`"),
            page,
            _find_deployment_id(arguments),
            elsewhere=bool(is_elsewhere) and not page.of_deployment,
            in_clause=bool(verb or re.search(r"\w $", before)),
        )
        if verb and verb[2] and page.kind == "page":
            yield f"{verb[1]}lets you {re.sub('ies$', 'y', verb[2]).removesuffix('s')}"
            position = verb.end()
    yield hint[position:]


def _find_deployment_id(arguments: Sequence[str]) -> str:
    return next(filter(_ID.fullmatch, arguments[1:2]), "")


def _adapt_words_before(text: str, page: CommandPage) -> str:
    """Fit the words that lead to a command to its page: nobody runs a page, or does something with one."""
    text = re.sub(r"\brun $|(?<=, or )$", "use ", text)
    return re.sub(r"\bwith $", "on ", text) if page.kind == "page" else text
