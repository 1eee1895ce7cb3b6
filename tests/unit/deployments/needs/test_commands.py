"""Every behavior that changes something checks the needs of waiting work, or has a reason not to."""

import json

from deployments.needs.commands import AT_RISK
from node.actors.registry import REGISTRY
from node.actors.rules.headers import HEADER_MAX_BYTES, WARNINGS_HEADER, build_warning_headers

UNCHECKED = {
    "It only adds, grants or starts something.": """
        allowance/give cap/delegate cap/grant cap/provide/anchor cap/renew cap/require/anchor
        node/allocation/inbox/start node/allocation/restart node/container/start node/deployment/array/new
        node/deployment/array/retry node/deployment/run node/deployment/schedule/resume node/deployment/schedule/run
        node/deployment/start node/image/pull node/peers/accept node/peers/connect node/peers/invite node/peers/join
        node/peers/unblock node/template/add node/vm/image/add node/vm/start/custom node/volume/create
        node/workers/invite node/workers/redeem organisation/join organisation/new team/new token/new
        tokenomics/contract/approve_local tokenomics/contract/create user/add user/enable user/invite
    """,
    "Work only waits meanwhile, and loses nothing.": "node/onboarding/lending/pause node/onboarding/goodbye",
    "Its caller gives up all their own work.": "me/leave",
    "It removes only what a former guest has left.": "node/onboarding/lending/clean",
    "Jobs fill their caches again.": "node/onboarding/lending/caches/clear",
    "It is refused while anything uses its object.": "node/image/delete role/remove",
    "It changes or replaces the work that its caller names.": """
        node/deployment/move node/deployment/new node/deployment/schedule/change node/deployment/schedule/pause
        node/deployment/schedule/set node/deployment/update/promote
    """,
    "Another site sends it, so nobody would read a warning.": """
        cap/revoke/broadcast deployment/contract deployment/part
        deployment/statement deployment/volume/delete deployment/volume/files
        deployment/volume/forget deployment/volume/keep deployment/volume/receive ensemble/{id}/allocation/exec
        ensemble/{id}/allocation/open ensemble/{id}/allocation/restart ensemble/{id}/allocation/shutdown
        ensemble/{id}/allocation/start ensemble/{id}/secrets
    """,
    "The site does not know which addresses or files a program uses.": """
        firewall/accept firewall/set node/allocation/exec node/volume/files user/machine
    """,
    "It concerns how people reach work or the site, which no start depends on.": """
        node/allocation/exec/connect node/deployment/open node/deployment/open/client/end
        node/deployment/open/client/new node/deployment/open/token/new node/deployment/open/token/revoke
        node/deployment/publish node/deployment/update/hook/new node/deployment/update/hook/remove
        node/deployment/update/hook/renew node/peers/invite/end organisation/open site/settings/set token/revoke
        site/connection/set user/invitation/revoke computer/invite computer/join computer/revoke me/login
    """,
    "Work keeps all that it has, at most in another place or order.": """
        node/hosts/lead node/queue/share node/template/remove node/volume/copy/cancel storage/move
    """,
    "It concerns backups, messages, measurements or bookkeeping.": """
        backup/prove backup/set backup/start node/benchmark node/cost/names node/cost/statement/close
        node/cost/statement/confirm node/cost/statement/paid node/logger/config node/peers/broadcast
        node/peers/deliver node/peers/invoke node/peers/outgoing/again node/peers/outgoing/discard
        node/volume/backup node/volume/backup/choose node/volume/backup/deployment notice/channel/add
        notice/channel/remove notice/channel/renew notice/channel/set notice/channel/test notice/delivery/again
        notice/read
    """,
}


def test_each_mutating_behavior_checks_waiting_work_or_is_exempt_with_a_reason():
    changing = {entry.path for entry in REGISTRY if entry.changes and not entry.path.startswith("/test/")}
    decided = [*AT_RISK, *(f"/dms/{path}" for paths in UNCHECKED.values() for path in paths.split())]
    assert changing - set(decided) == set(), "add it to deployments/needs/commands.py, or give a reason here"
    assert sorted(decided) == sorted(changing), "it is gone, or is named twice"


def test_affected_work_header_is_short_ascii_and_counts_omitted_entries():
    value = build_warning_headers(["größe\r\n" * 20] * 50)[WARNINGS_HEADER]
    *shown, rest = json.loads(value)
    assert value.isascii() and value.isprintable() and len(value) <= HEADER_MAX_BYTES
    assert rest == f"and {50 - len(shown)} more"
