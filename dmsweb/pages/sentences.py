"""Entries of the audit log as sentences: "bob stopped web-and-client", with links to what they name.

`PHRASES` has what each behavior does. `{Member}` stands for a member of the request, and `{Member:kind}` for something
that has a page. `{Member:service}` is an allocation's name without its node.
`[...]` is left out when a member inside is empty.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

TEXT_MAX: Final = 80


@dataclass(frozen=True, slots=True)
class Either:
    """Two phrases: which one holds depends on a member of the request, or on its default."""

    member: str
    default: object
    yes: str | Either
    no: str


Phrase = str | Either
PHRASES: Final[dict[str, Phrase]] = {
    "/dms/allowance/give": "allow {Allowance}[ {Path}][, {More}][ on {Node:node}]",
    "/dms/allowance/withdraw": "withdraw the allowance {Allowance}[ {Path}][, {More}][ on {Node:node}]",
    "/dms/firewall/accept": Either(
        "GuestsReachEverything",
        False,
        "accept that guests reach everything while the firewall does not hold[ on {Node:node}]",
        "decline guests while the firewall does not hold[ on {Node:node}]",
    ),
    "/dms/firewall/set": "change the firewall for [{For:site}|guests][, reach {Reach}][, allowed {Allow}]"
    "[, withdrawn {Withdraw}][ on {Node:node}]",
    "/dms/cap/anchor": "change the anchors of [{Context}|the node]",
    "/dms/cap/delegate": "delegate {Capabilities} to {Subject:site}",
    "/dms/cap/grant": "grant {Capabilities} to {Subject:site}",
    "/dms/cap/load": "load the context {Context}",
    "/dms/cap/new": "create the context {Context}",
    "/dms/cap/provide/anchor": "keep tokens of others",
    "/dms/cap/provide/remove": "drop tokens of others",
    "/dms/cap/remove": "remove an anchor",
    "/dms/cap/renew": "renew [token {ID}|a token]",
    "/dms/cap/require/anchor": "accept the tokens of others",
    "/dms/cap/require/remove": "stop accepting tokens of others",
    "/dms/cap/revoke": "revoke [token {ID}|tokens]",
    "/dms/cap/revoke/anchor": "pass on revocations",
    "/dms/cap/revoke/broadcast": "report revocations",
    "/dms/cap/revoke/remove": "forget revocations",
    "/dms/cap/root/anchor": "make a root",
    "/dms/cap/root/remove": "remove a root",
    "/dms/cap/waive": "give up [token {ID}|tokens]",
    "/dms/deployment/allocate": "start work for {EnsembleID:deployment}",
    "/dms/deployment/contract": "send its copy of a contract",
    "/dms/deployment/statement": "send its copy of a statement",
    "/dms/deployment/volume/delete": "delete its volume {Name}",
    "/dms/deployment/volume/files": "work on the files of its volume {Name}",
    "/dms/deployment/volume/keep": "finish the copy of its volume {Name}",
    "/dms/deployment/volume/receive": "copy its volume {Name} here",
    "/dms/deployment/commit": "reserve resources for [{Name}|{EnsembleID:deployment}]",
    "/dms/deployment/part": "change its work for {EnsembleID:deployment}",
    "/dms/deployment/revert": "end the work for {EnsembleID:deployment}",
    "/dms/ensemble/{id}/allocation/exec": "open a terminal in {AllocName:service} of {id:deployment}",
    "/dms/ensemble/{id}/allocation/open": "connect to {AllocName:service} of {id:deployment}",
    "/dms/ensemble/{id}/allocation/restart": "restart {AllocName:service} of {id:deployment}",
    "/dms/ensemble/{id}/allocation/shutdown": "stop {AllocName:service} of {id:deployment}",
    "/dms/ensemble/{id}/allocation/start": "start {AllocName:service} of {id:deployment}",
    "/dms/ensemble/{id}/secrets": "fetch the secrets of {AllocName:service} of {id:deployment}",
    "/dms/me/email": "change an e-mail address",
    "/dms/me/password": "change the password",
    "/dms/me/provider": "change the connection to the identity provider",
    "/dms/me/provider/groups": "get the role and teams of the identity provider",
    "/dms/me/provider/logout": "log out at the identity provider",
    "/dms/me/second-factor": "change a second factor",
    "/dms/node/allocation/exec": "open a terminal in [{AllocationName:service} of ]{EnsembleID:deployment}",
    "/dms/node/allocation/inbox/start": "start {AllocName:service}",
    "/dms/node/allocation/restart": "restart [{AllocationName:service} of ]{ID:deployment}",
    "/dms/node/allocation/stop": "stop [{AllocationName:service} of ]{ID:deployment}",
    "/dms/node/benchmark": "measure [{Node:node}|the machine]",
    "/dms/node/capability/set": "change the name, price or place of [{Node:node}|the machine]",
    "/dms/node/container/start": "start the container [{Name:deployment}|{Image}]",
    "/dms/node/container/stop": "stop the container {ExecutionID}",
    "/dms/node/deployment/delete": "delete {ID:deployment}",
    "/dms/node/deployment/new": "deploy [{Name:deployment}|something]",
    "/dms/node/deployment/open": "connect to [{AllocationName:service} of ]{EnsembleID:deployment}",
    "/dms/node/deployment/open/client/end": "disconnect a computer from {ID:deployment}",
    "/dms/node/deployment/open/client/new": "connect [the computer {Name}|a computer] to {ID:deployment}",
    "/dms/node/deployment/open/token/new": "create a token for [port {Port} of ]{EnsembleID:deployment}",
    "/dms/node/deployment/open/token/revoke": "revoke a service token of {EnsembleID:deployment}",
    "/dms/node/deployment/price/limit": "choose above which price to be asked",
    "/dms/node/deployment/consent/accept": Either(
        "Accept", True, "accept the site {Site} for their work", "take back the acceptance of the site {Site}"
    ),
    "/dms/node/deployment/consent/own": Either(
        "Only", True, "choose own machines only[ for {Team:team}]", "allow other owners' machines[ for {Team:team}]"
    ),
    "/dms/node/deployment/array/cancel": "cancel the array {ID}",
    "/dms/node/deployment/array/delete": "delete the array {ID}",
    "/dms/node/deployment/array/new": "run an array[ called {Name}]",
    "/dms/node/deployment/array/retry": "run the failed tasks of the array {ID} again",
    "/dms/node/deployment/move": "move {ID:deployment}[ to {To}]",
    "/dms/node/deployment/schedule/set": "set a schedule[ called {Name}]",
    "/dms/node/deployment/schedule/change": "change the times of the schedule {ID}",
    "/dms/node/deployment/schedule/run": "run the schedule {ID} now",
    "/dms/node/deployment/schedule/pause": "pause the schedule {ID}",
    "/dms/node/deployment/schedule/resume": "resume the schedule {ID}",
    "/dms/node/deployment/schedule/delete": "delete the schedule {ID}",
    "/dms/node/deployment/prune": "delete ended deployments",
    "/dms/node/deployment/publish": "choose who may open [port {Port} of ]{EnsembleID:deployment}",
    "/dms/node/deployment/run": "run a command as {Service}[ of {ID:deployment}]",
    "/dms/node/deployment/secret/delete": "delete the secret {Name}[ of {Team}]",
    "/dms/node/deployment/secret/set": "store the secret {Name}[ of {Team}]",
    "/dms/node/deployment/share": Either(
        "With", "",
        Either("Level", "", "share {ID:deployment} with {With}", "stop sharing {ID:deployment} with {With}"),
        "look up with whom {ID:deployment} is shared",
    ),
    "/dms/node/deployment/share/leave": "leave the shared {ID:deployment}",
    "/dms/node/deployment/shutdown": "stop {ID:deployment}",
    "/dms/node/deployment/start": "start {ID:deployment} again",
    "/dms/node/deployment/update": "change {EnsembleID:deployment}",
    "/dms/node/deployment/update/cancel": "cancel the update of {ID:deployment}",
    "/dms/node/deployment/update/promote": "promote the update of {ID:deployment}",
    "/dms/node/deployment/update/hook/new": "create a hook for {ID:deployment}",
    "/dms/node/deployment/update/hook/remove": "remove the hook of {ID:deployment}",
    "/dms/node/deployment/update/hook/renew": "renew the hook of {ID:deployment}",
    "/dms/node/deployment/update/scale": "scale {ID:deployment}",
    "/dms/node/deployment/update/rollback": "roll {ID:deployment} back[ to version {To}]",
    "/dms/node/deployment/team": Either(
        "Team", "", "share {ID:deployment} with {Team:team}", "stop sharing {ID:deployment} with a team"
    ),
    "/dms/node/drain": Either(
        "Drain", True, "drain [{Node:node}|the node][: {Reason}]", "let [{Node:node}|the node] take work again"
    ),
    "/dms/node/image/delete": "delete the image {Name}",
    "/dms/node/image/pull": "pull the image {Name}",
    "/dms/node/logger/config": "change how the node logs",
    "/dms/node/onboarding/lending/pause": Either("Pause", True, "pause lending", "resume lending"),
    "/dms/node/onboarding/offboard": "stop offering [{Node:node}|the machine]",
    "/dms/node/onboarding/onboard": "offer [{Node:node}|the machine]",
    "/dms/node/peers/accept": "join this site",
    "/dms/node/peers/block": "block {DID:site}[: {Reason}]",
    "/dms/node/peers/broadcast": "send {Behavior} to all known sites",
    "/dms/node/peers/connect": "connect to the site {Address}",
    "/dms/node/peers/deliver": "deliver a message to another site",
    "/dms/node/peers/end": "end the agreement with {DID:site}",
    "/dms/node/peers/invite": "invite a site[: {Note}]",
    "/dms/node/peers/invite/end": "withdraw an invitation of a site",
    "/dms/node/peers/invoke": "call {Behavior} at another site",
    "/dms/node/peers/join": "join another site",
    "/dms/node/peers/outgoing/again": "send a message again",
    "/dms/node/peers/outgoing/discard": "discard a message",
    "/dms/node/peers/unblock": "unblock {DID:site}",
    "/dms/node/preferences/set": "change the preferences of [{Node:node}|the node]",
    "/dms/node/queue/share": "set how much {Name} may use before others go first",
    "/dms/node/cost/budget/set": "set the budget of {For} to [{Amount}|no limit]",
    "/dms/node/cost/names": Either(
        "Tell", True, "tell {Site:site} the names of people", "keep the names of people from {Site:site}"
    ),
    "/dms/node/cost/statement/close": "close the period with {Site:site}",
    "/dms/node/cost/statement/confirm": "confirm the payment of statement {ID}",
    "/dms/node/cost/statement/paid": "mark statement {ID} as paid",
    "/dms/tokenomics/contract/approve_local": "accept the contract {contract_did}",
    "/dms/tokenomics/contract/create": "propose a contract",
    "/dms/tokenomics/contract/terminate": "end the contract {contract_did}",
    "/dms/node/quota/set": "change the limits of [{Identity:person}|everybody]",
    "/dms/node/template/add": "add the templates of {Address}",
    "/dms/node/template/remove": "remove the templates {Name}",
    "/dms/node/vm/image/add": "add the disk image {Name}",
    "/dms/node/vm/image/delete": "delete the disk image {Name}",
    "/dms/node/vm/start/custom": "start a virtual machine",
    "/dms/node/vm/stop": "stop the virtual machine {ExecutionID}",
    "/dms/node/volume/assign": "give the volume {Name:volume} to {To}",
    "/dms/node/volume/backup": "back up the volume {Name:volume}",
    "/dms/node/volume/backup/choose": "choose whether the site's backups have the volume {Name:volume}",
    "/dms/node/volume/backup/deployment": "back up the volumes of {Deployment:deployment}",
    "/dms/node/volume/copy": "copy the volume {Name:volume}[ to {To}][ as {As}]",
    "/dms/node/volume/copy/cancel": "cancel copy {ID} of a volume",
    "/dms/node/volume/delete": "delete the volume {Name:volume}",
    "/dms/node/volume/files": "work on the files of the volume {Name:volume}",
    "/dms/node/volume/restore": "restore [{File} from ]backup {Backup} of a volume[ as {As}][ on {To}]",
    "/dms/node/workers/end": "remove {Node:node} from the site",
    "/dms/node/workers/invite": "invite a machine[ as {Node}]",
    "/dms/node/workers/redeem": "join as a worker node",
    "/dms/notice/channel/add": "add the channel {Name} for notices",
    "/dms/notice/channel/remove": "remove the channel {Name} for notices",
    "/dms/notice/channel/renew": "renew the signing secret of the channel {Name}",
    "/dms/notice/channel/set": "change the channel {Name} for notices",
    "/dms/notice/channel/test": "test the channel {Name} for notices",
    "/dms/notice/delivery/again": "send a notice again",
    "/dms/notice/read": "mark notices as read",
    "/dms/organisation/join": Either(
        "Withdraw", False, "withdraw the request to join {Name:team}", "ask to join {Name:team}"
    ),
    "/dms/organisation/member": Either(
        "Level", "member", "make {User:person} [{Level}|member] of {Organisation:team}",
        "remove {User:person} from {Organisation:team}",
    ),
    "/dms/organisation/new": "create the organisation {Name:team}",
    "/dms/organisation/open": Either(
        "Open", True, "let people ask to join {Name:team}", "close {Name:team} to requests"
    ),
    "/dms/organisation/remove": "remove the organisation {Name}",
    "/dms/role/remove": "remove the role {Name}",
    "/dms/role/set": "set what the role {Name} allows",
    "/dms/backup/set": "change the settings of the backups",
    "/dms/backup/remove": "end the backups",
    "/dms/backup/start": "back up the site",
    "/dms/backup/prove": "prove the backups",
    "/dms/site/settings/set": "change the settings of the site",
    "/dms/team/member": Either(
        "Role", "viewer", "make {User:person} [{Role}|viewer] in {Team:team}",
        "remove {User:person} from {Team:team}",
    ),
    "/dms/team/new": "create the team {Name:team}",
    "/dms/team/remove": "remove the team {Name}",
    "/dms/token/new": "create the API token {Name}[ for {User:person}]",
    "/dms/token/revoke": "revoke an API token[ of {User:person}]",
    "/dms/user/add": "create the account {Name:person}",
    "/dms/user/disable": "disable {Name:person}",
    "/dms/user/enable": "enable {Name:person}",
    "/dms/user/invitation/revoke": "withdraw an invitation",
    "/dms/user/invite": "invite [{Name}|a person][ as {Role}]",
    "/dms/user/login-link": "create a login link for {Name:person}",
    "/dms/user/machine": "choose the machines' user of {Name:person}",
    "/dms/user/password": "set the password of {Name:person}",
    "/dms/user/role": "make {Name:person} {Role}",
}  # fmt: skip
PAST: Final = {
    "begin": "began",
    "choose": "chose",
    "drop": "dropped",
    "forget": "forgot",
    "get": "got",
    "give": "gave",
    "keep": "kept",
    "let": "let",
    "log": "logged",
    "make": "made",
    "send": "sent",
    "set": "set",
    "stop": "stopped",
    "withdraw": "withdrew",
}
OTHER: Final = "call {path}"
SESSION: Final = (
    "worked in [the volume {Volume}|{AllocationName:service} of {EnsembleID:deployment}][: {Command}]"
)
_OPTION: Final = re.compile(r"\[([^\[\]|]*)(?:\|([^\[\]]*))?\]")
_MEMBER: Final = re.compile(r"\{(\w+)(?::(\w+))?\}")


class Part(NamedTuple):
    """A piece of a sentence, with the address of its page if it has one."""

    text: str
    url: str = ""


# Returns name and address of something of a kind, from the text in the request.
Find = Callable[[str, str], Part]


def sentence(path: str, request: Mapping[str, Any], outcome: str, find: Find) -> list[Part]:
    """Return what somebody did, or tried to do, without their name."""
    phrase, values = phrase_of(path), {**request, "path": path}
    if path.startswith("/dms/ensemble/"):
        values["id"] = path.split("/")[3]
    while isinstance(phrase, Either):
        phrase = phrase.yes if values.get(phrase.member, phrase.default) else phrase.no
    chosen = _OPTION.sub(lambda found: _chosen(found, values), phrase)
    verb, _, rest = chosen.partition(" ")
    begin = past(verb) if outcome == "allowed" else f"tried to {verb}"
    return [Part(f"{begin} "), *_parts(rest, values, find)]


def session_sentence(request: Mapping[str, Any], find: Find) -> list[Part]:
    """Return where somebody worked in a terminal or on files, from the entry about the end of that session."""
    deployment, _, allocation = str(request.get("Allocation", "")).partition("_")
    values = {**request, "EnsembleID": deployment, "AllocationName": allocation}
    return list(_parts(_OPTION.sub(lambda found: _chosen(found, values), SESSION), values, find))


def phrase_of(path: str) -> Phrase:
    """Return the phrase of a behavior; that of an ensemble's behavior contains the ensemble's id."""
    if path.startswith("/dms/ensemble/"):
        _, _, _, _, *rest = path.split("/")
        path = "/".join(("/dms/ensemble/{id}", *rest))
    return PHRASES.get(path, OTHER)


def past(verb: str) -> str:
    """Return the past form of an English verb."""
    return PAST.get(verb) or (f"{verb}d" if verb.endswith("e") else f"{verb}ed")


def _chosen(found: re.Match[str], values: Mapping[str, Any]) -> str:
    full = all(_text(values.get(member)) for member, _ in _MEMBER.findall(found[1]))
    return found[1] if full else found[2] or ""


def _parts(text: str, values: Mapping[str, Any], find: Find) -> Iterator[Part]:
    at = 0
    for found in _MEMBER.finditer(text):
        yield Part(text[at : found.start()])
        value = _text(values.get(found[1])) or "(unnamed)"
        if found[2] == "service":
            yield Part(value.partition(".")[2] or value)
        else:
            yield find(found[2], value) if found[2] else Part(value)
        at = found.end()
    yield Part(text[at:])


def _text(value: Any) -> str:
    if isinstance(value, list):
        value = ", ".join(map(str, value))
    text = "" if value is None or isinstance(value, dict) else str(value)
    return text if len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…"
