"""Each behavior that changes something is a step of the walk (tests/e2e/walk), or is listed here with a reason."""

from node.actors.registry import REGISTRY
from tests.e2e.walk import namesakes, pauses  # noqa: F401 - they add their steps to STEPS
from tests.e2e.walk.steps import STEPS

# The paths begin below /dms.
LEFT_OUT = {
    "Sites and nodes call it among themselves, for the steps of the walk.": """
        deployment/contract deployment/part deployment/statement
        deployment/volume/delete deployment/volume/files deployment/volume/keep deployment/volume/receive
        ensemble/{id}/allocation/exec ensemble/{id}/allocation/open ensemble/{id}/allocation/restart
        ensemble/{id}/allocation/shutdown ensemble/{id}/allocation/start ensemble/{id}/secrets
        deployment/volume/forget node/allocation/inbox/start
    """,
    "The walk invokes it once, before its first step.": """
        backup/set node/capability/set organisation/member organisation/new team/new token/new user/add
    """,
    "It changes where files lie, and no row or right that the walk's model knows. Its own tests kill a move.": """
        storage/move
    """,
    "It changes which sites and nodes there are, or what they offer. The walk has two fixed ones.": """
        firewall/accept firewall/set node/onboarding/lending/pause node/onboarding/offboard node/onboarding/goodbye
        node/onboarding/onboard node/peers/accept node/peers/block node/peers/connect node/peers/end node/peers/invite
        node/peers/invite/end node/peers/join node/peers/unblock node/preferences/set node/workers/end
        node/workers/invite node/workers/redeem node/hosts/lead site/connection/set node/onboarding/lending/clean
        node/onboarding/lending/caches/clear me/leave
    """,
    "It gives or ends a right in another way than a role, a team or a share. The access matrix tries those.": """
        allowance/give allowance/withdraw cap/anchor cap/delegate cap/grant cap/provide/anchor cap/remove cap/renew
        cap/require/anchor cap/revoke cap/revoke/anchor cap/revoke/broadcast cap/waive organisation/join
        organisation/open organisation/remove role/remove role/set team/remove token/revoke user/disable user/enable
        user/invitation/revoke user/invite user/machine computer/invite computer/join computer/revoke me/login
    """,
    "It sets a limit that the gate asks for beside the budget, which the walk changes.": """
        node/deployment/consent/accept node/deployment/consent/own node/deployment/price/limit node/queue/share
        node/quota/set tokenomics/contract/approve_local tokenomics/contract/create tokenomics/contract/terminate
    """,
    "It is another way to a service that a step uses.": """
        node/container/start node/container/stop node/deployment/share/leave node/deployment/team
        node/deployment/update/hook/new node/deployment/update/hook/remove node/deployment/update/hook/renew
        node/vm/start/custom node/vm/stop node/volume/backup/deployment backup/start node/deployment/update/resize
    """,
    "It acts on work that is under way, whose end each step awaits. test_search cancels and promotes.": """
        node/deployment/array/cancel node/deployment/array/retry node/deployment/update/cancel
        node/deployment/update/promote node/volume/copy/cancel
    """,
    "It only chooses when or whether something runs by itself, and nothing does in the walk.": """
        node/deployment/schedule/change node/deployment/schedule/pause node/deployment/schedule/resume
        node/volume/backup/choose
    """,
    "It lets people reach a service, and the walk's service has no port. The matrix of shares tries it.": """
        node/allocation/exec/connect node/deployment/open node/deployment/open/client/end
        node/deployment/open/client/new
        node/deployment/open/token/new node/deployment/open/token/revoke node/deployment/publish
    """,
    "It concerns secrets, images or templates, which the model does not have.": """
        node/deployment/secret/delete node/image/delete node/image/pull node/template/add
        node/template/remove node/vm/image/add node/vm/image/delete
    """,
    "Only volumes of an earlier release need it.": "node/volume/assign",
    "It touches neither the rows of a volume nor a right.": """
        backup/prove backup/remove node/benchmark node/cost/names node/cost/statement/close node/cost/statement/confirm
        node/cost/statement/paid node/logger/config node/peers/broadcast node/peers/deliver node/peers/invoke
        node/peers/outgoing/again node/peers/outgoing/discard notice/channel/add notice/channel/remove
        notice/channel/renew notice/channel/set notice/channel/test notice/delivery/again notice/read site/settings/set
    """,
}


def test_each_mutating_behavior_is_in_the_end_to_end_walk_or_has_an_exemption():
    changing = {one.path for one in REGISTRY if one.changes and not one.path.startswith("/test/")}
    walked = {path for step in STEPS for path in step.behaviors}
    listed = [f"/dms/{path}" for paths in LEFT_OUT.values() for path in paths.split()]
    assert changing - walked - set(listed) == set(), (
        "give it a step in tests/e2e/walk/steps.py, or a reason here"
    )
    assert sorted([*walked, *listed]) == sorted(changing), "it is gone, or is named twice"
