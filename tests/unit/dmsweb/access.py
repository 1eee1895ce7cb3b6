"""The lines of the access matrix: who may call each behavior, route and socket, by role and by share."""

EVERYBODY, LOGGED_IN = "arsvdoA", "svdoA"
# A role and all above it. The stranger is left out for the team's deployment, which does not exist for them.
V, D, OP, A = LOGGED_IN, "sdoA", "oA", "A"
TEAM_V, TEAM_D = "vdoA", "doA"
# A token that is not valid is an error also where none is needed; and what is there for nobody without more.
NO_BAD_TOKEN, NOBODY = "asvdoA", ""
# For `SHARED`: the owner, and those with whom they share at a level or above, as a person or as a team.
OWNER = "owner"
TEAM_MANAGE = f"{OWNER} team-manage"
TEAM_USE = f"{TEAM_MANAGE} team-use"
TEAM_SEE = f"{TEAM_USE} team-see"
MANAGE = f"{TEAM_MANAGE} manage"
USE = f"{TEAM_USE} manage use"
SEE = f"{TEAM_SEE} manage use see"
RECIPIENT = "manage use see"
# The audit log shows a person that they have left a share.
ACTED = f"{OWNER} left"
# It has a name or an id, but none of a deployment, a volume or an image.
UNRELATED = f"{SEE} ended left stranger"


def _lines(text: str) -> dict[str, str]:
    """Read `who: word word ..` lines."""
    found: dict[str, str] = {}
    for line in text.strip().splitlines():
        who, _, words = line.partition(":")
        found |= dict.fromkeys(words.split(), globals()[who.strip()])
    return found


BEHAVIORS = _lines("""
A: /broadcast/hello /dms/cap/anchor /dms/cap/delegate /dms/cap/grant /dms/cap/list /dms/cap/provide/anchor
A: /dms/cap/remove /dms/cap/renew /dms/cap/require/anchor /dms/cap/revoke /dms/cap/revoke/anchor
A: /dms/cap/revoke/broadcast /dms/node/peers/accept /dms/node/peers/broadcast
A: /broadcast/dms/status /dms/node/peers/block /dms/node/peers/unblock
A: /dms/node/peers/connect /dms/site/connection/get /dms/site/connection/set
A: /dms/node/peers/deliver /dms/node/peers/end /dms/node/peers/invite /dms/node/peers/invite/end
A: /dms/node/peers/invoke /dms/node/peers/join /dms/node/peers/join/preview /dms/node/workers/invite
A: /dms/node/workers/end /dms/node/workers/redeem /dms/organisation/new
A: /dms/role/list /dms/role/remove /dms/role/set /dms/user/add /dms/user/disable /dms/user/enable
A: /dms/user/invitation/list /dms/user/invitation/revoke /dms/user/invite /dms/user/list /dms/user/role
A: /dms/user/machine
A: /dms/backup/set /dms/backup/remove
OP: /dms/node/hosts/list /dms/node/hosts/lead
OP: /dms/backup/status /dms/backup/start /dms/backup/prove
A: /dms/storage/move
OP: /dms/storage/status
A: /dms/site/settings/get /dms/site/settings/set
A: /dms/node/template/list /dms/node/template/add /dms/node/template/remove
D: /dms/node/allocation/exec /dms/node/allocation/restart /dms/node/allocation/stop /dms/node/container/start
D: /dms/node/container/stop /dms/node/deployment/delete /dms/node/deployment/new /dms/node/deployment/plan
D: /dms/node/deployment/plan/machines /dms/node/deployment/plan/template /dms/node/allocation/exec/connect
D: /dms/node/allocation/exec/secret
V: /dms/node/deployment/list/templates /dms/node/volume/list/datasets
D: /dms/node/volume/create /dms/node/volume/dataset/publish /dms/node/volume/dataset/audience
D: /dms/node/volume/dataset/withdraw
D: /dms/node/deployment/price /dms/node/deployment/price/limit
D: /dms/node/deployment/consent/get /dms/node/deployment/consent/accept /dms/node/deployment/consent/own
D: /dms/node/deployment/prune /dms/node/deployment/publish /dms/node/deployment/shutdown
D: /dms/node/allocation/inbox/start
V: /dms/node/allocation/inbox/health /dms/node/allocation/inbox/health/register
V: /dms/node/allocation/inbox/logs /dms/node/allocation/inbox/stats
D: /dms/node/deployment/share /dms/node/deployment/run
D: /dms/node/deployment/update/plan /dms/node/deployment/update/rollback
D: /dms/node/deployment/update/scale /dms/node/deployment/update/resize
D: /dms/node/deployment/update/hook/info /dms/node/deployment/update/hook/new
D: /dms/node/deployment/update/hook/remove /dms/node/deployment/update/hook/renew
D: /dms/node/deployment/move
D: /dms/node/deployment/array/new /dms/node/deployment/array/cancel /dms/node/deployment/array/retry
D: /dms/node/deployment/array/delete
V: /dms/node/deployment/info/array /dms/node/deployment/list/arrays
D: /dms/node/deployment/schedule/set /dms/node/deployment/schedule/change /dms/node/deployment/schedule/run
D: /dms/node/deployment/schedule/pause /dms/node/deployment/schedule/resume /dms/node/deployment/schedule/delete
V: /dms/node/deployment/list/schedules /dms/node/deployment/info/schedule
V: /dms/node/deployment/info/move /dms/node/deployment/info/network
V: /dms/node/deployment/open/client/new /dms/node/deployment/open/client/list /dms/node/deployment/open/client/end
V: /dms/node/deployment/info/difference /dms/node/deployment/info/history
D: /dms/node/deployment/update /dms/node/deployment/update/cancel /dms/node/deployment/update/promote
V: /dms/node/deployment/share/leave
D: /dms/node/deployment/start /dms/node/deployment/team /dms/node/vm/start/custom /dms/node/vm/stop
D: /dms/node/deployment/files/git /dms/node/deployment/files/list /dms/node/deployment/new/previous
D: /dms/node/deployment/files/add /dms/node/deployment/files/complete /dms/node/deployment/files/missing
D: /dms/node/deployment/secret/check /dms/node/deployment/secret/delete
D: /dms/node/deployment/secret/list /dms/node/deployment/secret/set
D: /dms/node/volume/delete /dms/node/volume/files /dms/node/image/delete /dms/node/image/pull
A: /dms/deployment/bid /dms/deployment/request
A: /dms/deployment/part /dms/deployment/constraint/edge /dms/ensemble/{id}/files /dms/ensemble/{id}/secrets
A: /dms/ensemble/{id}/allocation/exec /dms/ensemble/{id}/allocation/open
A: /dms/ensemble/{id}/allocation/logs /dms/ensemble/{id}/allocation/results/version
A: /dms/ensemble/{id}/allocation/results/chunks /dms/ensemble/{id}/allocation/results/snapshot
A: /dms/ensemble/{id}/results/release
A: /dms/ensemble/{id}/allocation/restart /dms/ensemble/{id}/allocation/shutdown
A: /dms/ensemble/{id}/allocation/start /dms/ensemble/{id}/allocation/health
A: /dms/ensemble/{id}/allocation/health/register
A: /dms/ensemble/{id}/allocation/stats /dms/ensemble/{id}/report /dms/ensemble/{id}/state
A: /dms/deployment/volume/delete /dms/deployment/volume/files /dms/deployment/volume/list
A: /dms/deployment/volume/forget /dms/deployment/volume/keep /dms/deployment/volume/receive
D: /dms/node/volume/assign /dms/node/volume/copy /dms/node/volume/copy/cancel
V: /dms/node/volume/copy/list /dms/node/volume/info/backup /dms/node/volume/list/backups
D: /dms/node/volume/backup /dms/node/volume/backup/choose /dms/node/volume/backup/deployment
D: /dms/node/volume/restore /dms/node/volume/restore/files
A: /dms/allowance/give /dms/allowance/withdraw /dms/firewall/accept /dms/firewall/set
V: /dms/firewall/status
V: /dms/computer/invite /dms/computer/join /dms/computer/list /dms/computer/revoke /dms/me/login
V: /dms/allowance/list /dms/cap/check /dms/cap/inspect /dms/cap/waive
V: /dms/notice/list /dms/notice/read /dms/notice/delivery/list /dms/notice/delivery/again /dms/notice/channel/list
V: /dms/notice/channel/add /dms/notice/channel/set /dms/notice/channel/renew /dms/notice/channel/remove
V: /dms/notice/channel/test
V: /dms/me/leave
V: /dms/organisation/join /dms/organisation/open
V: /dms/node/allocation/stats /dms/node/allocations/list /dms/node/benchmark/status /dms/node/capability/get
V: /dms/node/container/list /dms/node/deployment/info /dms/node/deployment/list /dms/node/deployment/logs
V: /dms/node/deployment/manifest /dms/node/deployment/open
V: /dms/node/deployment/open/token/list /dms/node/deployment/open/token/new /dms/node/deployment/open/token/revoke
V: /dms/node/deployment/status /dms/node/hardware/spec /dms/node/hardware/usage
V: /dms/node/onboarding/status /dms/node/quota/get /dms/node/resources/allocated /dms/node/resources/free
D: /dms/node/vm/image/add /dms/node/vm/image/delete
V: /dms/node/vm/image/list /dms/node/vm/list
V: /dms/node/graph /dms/node/resources/onboarded /dms/organisation/member /dms/organisation/remove /dms/team/list
V: /dms/team/member /dms/team/new /dms/team/remove /dms/token/list /dms/token/new /dms/token/revoke
V: /dms/node/cost/list /dms/node/cost/budget/list
V: /dms/tokenomics/contract/list /dms/tokenomics/contract/state /dms/tokenomics/contract/info
OP: /dms/node/cost/budget/set /dms/node/cost/statement/list /dms/node/cost/statement/info
OP: /dms/node/cost/statement/close
A: /dms/node/cost/names /dms/node/cost/statement/paid /dms/node/cost/statement/confirm
A: /dms/tokenomics/contract/create /dms/tokenomics/contract/approve_local /dms/tokenomics/contract/terminate
A: /dms/deployment/contract /dms/deployment/statement
V: /dms/node/usage/list /dms/node/queue/list
V: /dms/node/image/list /dms/node/volume/info /dms/node/volume/list /public/hello /public/goodbye /public/status
OP: /dms/node/bids/list /dms/node/bids/requests
OP: /dms/node/onboarding/lending/clean /dms/node/onboarding/lending/caches/clear
OP: /dms/node/onboarding/lending/status /dms/node/onboarding/lending/pause /dms/node/onboarding/goodbye
OP: /dms/node/benchmark /dms/node/capability/set /dms/node/drain /dms/node/logger/config
OP: /dms/node/logger/status /dms/node/metrics/get /dms/node/onboarding/offboard /dms/node/onboarding/onboard
OP: /dms/node/peers/outgoing /dms/node/peers/outgoing/again /dms/node/peers/outgoing/discard
OP: /dms/node/status /dms/node/queue/share
V: /public/callback /public/ended /public/gossip
OP: /dms/node/peers/check /dms/node/peers/dht /dms/node/peers/score
OP: /dms/node/peers/list /dms/node/peers/ping /dms/node/peers/self /dms/node/preferences/get
OP: /dms/node/preferences/set /dms/node/quota/list /dms/node/quota/set
""")
# Each method of a route has its own word: `POST:logout/`; a route alone is its GET.
ROUTES = _lines(r"""
EVERYBODY: account/connections/login/cancelled/ account/email/confirm/ account/email/confirm/(?P<key>[-:\w]+)/
EVERYBODY: account/inactive/ account/oidc/<str:provider_id>/login/
EVERYBODY: account/oidc/<str:provider_id>/login/callback/ account/password/reset/
EVERYBODY: account/password/reset/done/ account/password/reset/key/(?P<uidb36>[0-9A-Za-z]+)-(?P<key>.+)/
EVERYBODY: account/password/reset/sent/ account/signup/ api/<path:path>
EVERYBODY: api/v1/actor/handle invited/<str:secret>/ join/ join/<slug:endpoint> livez login/
EVERYBODY: login/link/<str:token> logout/ readyz
OP: jobs/requests/ metrics nodes/<uuid:pk>/capability/
OP: nodes/<uuid:pk>/onboard/
OP: backups/
A: POST:backups/
V: nodes/<uuid:pk>/firewall/
NO_BAD_TOKEN: api/docs/ api/schema/
V: (start) account/2fa/ account/2fa/authenticate/ account/2fa/reauthenticate/ account/2fa/recovery-codes/
V: account/2fa/recovery-codes/download/ account/2fa/recovery-codes/generate/ account/2fa/totp/activate/
V: account/2fa/totp/deactivate/ account/2fa/webauthn/ account/2fa/webauthn/add/
V: account/2fa/webauthn/keys/<int:pk>/edit/ account/2fa/webauthn/keys/<int:pk>/remove/
V: account/2fa/webauthn/login/ account/2fa/webauthn/reauthenticate/ account/connections/ account/email/
V: account/logins/ account/password/change/ account/password/set/ account/quota/ account/reauthenticate/
V: account/device/ account/security/ account/tokens/ api/v1/allocations/
V: api/v1/audit/ api/v1/audit/(?P<pk>[/.]+)/ api/v1/behaviors/ api/v1/bids/ api/v1/bids/(?P<pk>[/.]+)/
V: api/v1/bid-requests/ api/v1/bid-requests/(?P<pk>[/.]+)/ api/v1/jobs/ api/v1/jobs/(?P<pk>[/.]+)/
V: api/v1/shares/ api/v1/shares/(?P<pk>[/.]+)/ api/v1/network-hosts/ api/v1/network-hosts/(?P<pk>[/.]+)/
V: api/v1/deployments/ api/v1/events/ api/v1/events/(?P<pk>[/.]+)/ api/v1/events/export/ api/v1/exec-sessions/
V: api/v1/exec-sessions/(?P<pk>[/.]+)/ api/v1/grants/ api/v1/grants/(?P<pk>[/.]+)/ api/v1/invitations/
V: api/v1/invitations/(?P<pk>[/.]+)/ api/v1/me/ api/v1/node-events/ api/v1/node-events/(?P<pk>[/.]+)/
V: api/v1/node-events/export/ api/v1/nodes/ api/v1/nodes/(?P<pk>[/.]+)/ api/v1/nodes/(?P<pk>[/.]+)/benchmarks/
V: api/v1/nodes/(?P<pk>[/.]+)/events/ api/v1/nodes/(?P<pk>[/.]+)/foreign/ api/v1/nodes/(?P<pk>[/.]+)/ledger/
V: api/v1/nodes/(?P<pk>[/.]+)/samples/ api/v1/outgoing/ api/v1/outgoing/(?P<pk>[/.]+)/ api/v1/peers/
V: api/v1/peer-events/ api/v1/peer-events/(?P<pk>[/.]+)/
V: api/v1/peers/(?P<did>did:[/]+)/ api/v1/ports/ api/v1/ports/(?P<pk>[/.]+)/ api/v1/reservations/
V: api/v1/reservations/(?P<allocation_id>[/]+)/ api/v1/tokens/
V: POST:deployments/new/summary/ deployments/new/apps/ deployments/new/apps/<str:catalogue>/<str:name>
TEAM_V: deployments/arrays/<array:array>/ deployments/arrays/<array:array>/best/
V: deployments/compare/ api/v1/comparison/
D: deployments/compare/code/ api/v1/code/ api/v1/code/archive/ api/v1/code/difference/
TEAM_D: deployments/arrays/<array:array>/results/ POST:deployments/arrays/<array:array>/cancel/
TEAM_D: POST:deployments/arrays/<array:array>/retry/ POST:deployments/arrays/<array:array>/delete/
A: POST:deployments/arrays/<array:array>/rerun/
V: POST:deployments/stop/ POST:deployments/delete/
V: costs/ costs/budgets/ costs/contracts/ costs/contracts/<slug:contract>/
OP: POST:costs/ POST:costs/budgets/ costs/statements/<slug:statement>/
A: POST:costs/statements/<slug:statement>/ costs/contracts/new/ POST:costs/contracts/new/
A: POST:costs/contracts/<slug:contract>/
V: queue/ usage/ POST:usage/stop/
V: images/ volumes/ volumes/<int:pk>/ api/v1/images/ api/v1/images/(?P<pk>[/.]+)/
V: api/v1/transfers/ api/v1/transfers/(?P<pk>[/.]+)/
D: POST:api/v1/transfers/(?P<pk>[/.]+)/cancel/ POST:api/v1/volumes/(?P<pk>[/.]+)/copy/
V: api/v1/volumes/ api/v1/volumes/(?P<pk>[/.]+)/
V: api/v1/tombstones/ api/v1/tombstones/(?P<pk>[/]+)/ audit/ bar/ free/ deployments/
V: notices/ notices/bell/ POST:notices/ notices/channels/ POST:notices/channels/
V: capabilities/ search/ vanished/
V: peers/messages/ peers/topology/ peers/topology/sites/
V: peers/<int:pk>/ peers/<int:pk>/rtt/
V: deployments/new/ jobs/ nodes/ nodes/<uuid:pk>/ nodes/<uuid:pk>/samples/ peers/ teams/
TEAM_V: api/v1/allocations/(?P<pk>[/]+)/ api/v1/allocations/(?P<pk>[/]+)/attempts/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/results/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/results/newest/ api/v1/allocations/(?P<pk>[/]+)/results/newest/content/
TEAM_D: deployments/<str:pk>/results/card/ deployments/<str:pk>/results/download/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/results/manifest/ api/v1/allocations/(?P<pk>[/]+)/results/chunks/
TEAM_D: POST:api/v1/allocations/(?P<pk>[/]+)/results/fetched/
TEAM_D: POST:api/v1/allocations/(?P<pk>[/]+)/results/checkpoint/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/results/checkpoint/chunks/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/results/copy/ api/v1/allocations/(?P<pk>[/]+)/results/copy/content/
TEAM_V: api/v1/allocations/(?P<pk>[/]+)/use/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/results/metrics/ deployments/<str:pk>/metrics/
TEAM_V: api/v1/allocations/(?P<pk>[/]+)/logs/ api/v1/allocations/(?P<pk>[/]+)/samples/
TEAM_V: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/ deployments/<str:pk>/
TEAM_V: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/events/ POST:deployments/<str:pk>/leave/
TEAM_V: deployments/<owner:owner>/<str:name>/
TEAM_V: deployments/<str:pk>/versions/ deployments/<str:pk>/stats/ deployments/<str:pk>/stats/series/
TEAM_V: deployments/<str:pk>/open/<str:allocation>/<int:port>/
TEAM_V: deployments/<owner:owner>/<str:name>/logs/ deployments/<owner:owner>/<str:name>/versions/
TEAM_V: deployments/<owner:owner>/<str:name>/usage/ deployments/<owner:owner>/<str:name>/settings/
TEAM_V: deployments/<owner:owner>/<str:name>/details/ deployments/<str:pk>/logs/ deployments/<str:pk>/usage/
TEAM_V: deployments/<str:pk>/network/ deployments/<owner:owner>/<str:name>/network/
TEAM_V: deployments/<str:pk>/hook/
TEAM_D: POST:deployments/<str:pk>/hook/
EVERYBODY: hooks/<str:secret> POST:hooks/<str:secret>
TEAM_V: POST:deployments/<str:pk>/connect/ POST:deployments/<str:pk>/disconnect/
TEAM_V: deployments/<str:pk>/settings/ deployments/<str:pk>/details/ deployments/<str:pk>/head/
TEAM_D: deployments/<owner:owner>/<str:name>/terminal/ deployments/<owner:owner>/<str:name>/files/
TEAM_D: deployments/<owner:owner>/<str:name>/terminal/<str:allocation>/
TEAM_D: deployments/<owner:owner>/<str:name>/files/<str:allocation>/ deployments/<str:pk>/terminal/
TEAM_D: deployments/<str:pk>/files/
TEAM_D: deployments/<owner:owner>/<str:name>/change/ deployments/<owner:owner>/<str:name>/rollback/<int:number>/
OP: deployments/<owner:owner>/<str:name>/move/
TEAM_D: deployments/<owner:owner>/<str:name>/continue/
TEAM_D: deployments/<str:pk>/continue/ POST:deployments/<str:pk>/continue/
V: open/<str:name>/
V: help/ help/<path:name>/ help/file/<path:name>
V: client/
EVERYBODY: tls/allowed client/<str:filename>
TEAM_D: deployments/<str:pk>/publish/<str:allocation>/<int:port>/
TEAM_D: POST:deployments/<str:pk>/publish/<str:allocation>/<int:port>/
TEAM_D: deployments/<str:pk>/terminal/<str:allocation>/ deployments/<str:pk>/files/<str:allocation>/
TEAM_D: api/v1/allocations/(?P<pk>[/]+)/files/ api/v1/allocations/(?P<pk>[/]+)/files/content/
TEAM_D: PUT:api/v1/allocations/(?P<pk>[/]+)/files/ POST:api/v1/allocations/(?P<pk>[/]+)/files/
TEAM_D: DELETE:api/v1/allocations/(?P<pk>[/]+)/files/ POST:deployments/<str:pk>/files/<str:allocation>/
V: volumes/backups/ volumes/<int:pk>/backups/ POST:volumes/<int:pk>/backups/ask/
D: volumes/backups/<int:number>/
V: POST:volumes/backups/<int:number>/restore/
D: volumes/<int:pk>/files/ POST:volumes/<int:pk>/files/
D: volumes/new/ POST:volumes/new/ volumes/upload/ POST:volumes/upload/ volumes/download/ POST:volumes/download/
D: api/v1/volumes/(?P<pk>[/.]+)/files/ api/v1/volumes/(?P<pk>[/.]+)/files/content/
D: PUT:api/v1/volumes/(?P<pk>[/.]+)/files/ POST:api/v1/volumes/(?P<pk>[/.]+)/files/
D: DELETE:api/v1/volumes/(?P<pk>[/.]+)/files/
V: api/v1/
D: POST:api/v1/deployments/ POST:api/v1/secrets/ DELETE:api/v1/volumes/(?P<pk>[/.]+)/
D: PUT:api/v1/secrets/(?P<pk>[/.]+)/ DELETE:api/v1/secrets/(?P<pk>[/.]+)/
TEAM_D: DELETE:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/ POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/stop/
TEAM_D: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/start/
TEAM_D: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/restart/
TEAM_D: PUT:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/ POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/plan/
OP: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/move/
TEAM_D: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/rollback/ POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/promote/
TEAM_D: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/scale/
TEAM_D: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/cancel/
TEAM_V: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/difference/
V: api/v1/versions/ api/v1/versions/(?P<pk>[/.]+)/
TEAM_D: POST:api/v1/allocations/(?P<pk>[/]+)/stop/ POST:api/v1/allocations/(?P<pk>[/]+)/restart/
A: PATCH:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/ DELETE:api/v1/nodes/(?P<pk>[/.]+)/
OP: PATCH:api/v1/nodes/(?P<pk>[/.]+)/ POST:api/v1/nodes/(?P<pk>[/.]+)/onboard/
OP: POST:api/v1/nodes/(?P<pk>[/.]+)/offboard/ POST:api/v1/nodes/(?P<pk>[/.]+)/drain/
OP: POST:api/v1/nodes/(?P<pk>[/.]+)/benchmark/
A: api/v1/people/ POST:api/v1/people/ api/v1/people/(?P<name>[/]+)/ PATCH:api/v1/people/(?P<name>[/]+)/
A: POST:api/v1/people/(?P<name>[/]+)/disable/ POST:api/v1/people/(?P<name>[/]+)/enable/
A: peers/join/ people/
A: settings/ POST:settings/ welcome/ POST:welcome/
NOBODY: account/connections/login/error/ account/connections/signup/
EVERYBODY: POST:account/email/confirm/ POST:account/email/confirm/(?P<key>[-:\w]+)/
EVERYBODY: POST:account/oidc/<str:provider_id>/logout/
EVERYBODY: POST:account/oidc/<str:provider_id>/login/ POST:account/oidc/<str:provider_id>/login/callback/
EVERYBODY: POST:account/password/reset/
EVERYBODY: POST:account/password/reset/key/(?P<uidb36>[0-9A-Za-z]+)-(?P<key>.+)/ POST:account/signup/
EVERYBODY: POST:api/<path:path> POST:api/v1/actor/broadcast POST:api/v1/actor/invoke POST:api/v1/actor/send
EVERYBODY: POST:api/v1/login/begin POST:api/v1/login/claim
EVERYBODY: POST:invited/<str:secret>/ POST:login/ POST:logout/
NOBODY: POST:account/connections/signup/ POST:login/link/<str:token>
V: POST:account/2fa/authenticate/ POST:account/2fa/reauthenticate/ POST:account/2fa/recovery-codes/generate/
V: POST:account/2fa/totp/activate/ POST:account/2fa/totp/deactivate/ POST:account/2fa/webauthn/add/
V: POST:account/2fa/webauthn/keys/<int:pk>/edit/ DELETE:account/2fa/webauthn/keys/<int:pk>/remove/
V: POST:account/2fa/webauthn/keys/<int:pk>/remove/ POST:account/2fa/webauthn/login/
V: POST:account/2fa/webauthn/reauthenticate/ POST:account/connections/ POST:account/email/
V: POST:account/logins/ POST:account/password/change/ POST:account/password/set/
V: POST:account/device/
V: POST:account/reauthenticate/ POST:account/tokens/ POST:account/tokens/<str:key>/revoke/
V: POST:api/v1/<path:path> POST:api/v1/tokens/ DELETE:api/v1/tokens/(?P<token_key>[0-9a-f]+)/
V: POST:capabilities/do/ POST:deployments/check/ POST:jobs/<str:pk>/stop/ nodes/invite/
V: POST:peers/<int:pk>/block/ POST:peers/<int:pk>/messages/<int:number>/ peers/invite/
V: POST:vm-images/<int:pk>/delete/
V: POST:images/<int:pk>/delete/ POST:volumes/<int:pk>/delete/
V: volumes/datasets/ POST:volumes/datasets/<int:pk>/withdraw/ POST:volumes/<int:pk>/publish/
V: POST:volumes/<int:pk>/assign/ POST:secrets/<int:pk>/delete/
D: secrets/ api/v1/secrets/ api/v1/secrets/(?P<pk>[/.]+)/
V: api/v1/arrays/ api/v1/schedules/ api/v1/datasets/ api/v1/datasets/(?P<pk>[/.]+)/
D: POST:api/v1/arrays/ POST:api/v1/schedules/ api/v1/machines/ api/v1/machines/(?P<pk>[/]+(?:/[/]+)*)/
D: POST:api/v1/datasets/ PATCH:api/v1/datasets/(?P<pk>[/.]+)/ DELETE:api/v1/datasets/(?P<pk>[/.]+)/
TEAM_V: api/v1/arrays/(?P<pk>[/]+(?:/[/]+)*)/ api/v1/arrays/(?P<pk>[/]+(?:/[/]+)*)/tasks/
TEAM_D: POST:api/v1/arrays/(?P<pk>[/]+(?:/[/]+)*)/cancel/ POST:api/v1/arrays/(?P<pk>[/]+(?:/[/]+)*)/retry/
TEAM_D: DELETE:api/v1/arrays/(?P<pk>[/]+(?:/[/]+)*)/ api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/results/
TEAM_D: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/results/earlier/
TEAM_V: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/job/periods/
TEAM_V: api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/
TEAM_D: PATCH:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/ DELETE:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/
TEAM_D: POST:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/pause/ POST:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/resume/
TEAM_D: POST:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/run/
V: schedules/
TEAM_V: schedules/<str:pk>/
TEAM_D: POST:schedules/<str:pk>/act/
D: account/machines/ POST:account/machines/
D: POST:account/price/ POST:deployments/new/ POST:images/pull/ POST:secrets/ POST:vm-images/
V: POST:deployments/new/selection/
OP: lending/ POST:lending/ lending/clean/<str:did>/ POST:lending/clean/<str:did>/
OP: POST:queue/ POST:account/quota/ POST:nodes/<uuid:pk>/benchmark/ POST:nodes/<uuid:pk>/capability/
OP: POST:nodes/<uuid:pk>/drain/ POST:nodes/<uuid:pk>/offboard/ POST:nodes/<uuid:pk>/onboard/
OP: POST:peers/messages/act/ POST:peers/ping/
OP: deployments/<str:pk>/move/ POST:deployments/<str:pk>/move/
A: POST:deployments/<str:pk>/share/ POST:nodes/invite/ POST:peers/end/ POST:peers/invitations/<int:pk>/end/
A: POST:deployments/templates/
A: POST:nodes/<uuid:pk>/firewall/
A: POST:nodes/<uuid:pk>/ POST:peers/invite/ POST:peers/join/ POST:people/do/
TEAM_D: POST:deployments/<str:pk>/allocation/ POST:deployments/<str:pk>/delete/
TEAM_D: deployments/<str:pk>/change/ POST:deployments/<str:pk>/change/ POST:deployments/<str:pk>/update/
TEAM_D: deployments/<str:pk>/rollback/<int:number>/ POST:deployments/<str:pk>/rollback/<int:number>/
TEAM_D: POST:deployments/<str:pk>/shutdown/ POST:deployments/<str:pk>/start/
""")
SOCKETS = _lines("""
V: ws/live/ ws/exec/<str:ticket>/ ws/port/<str:ticket>/
TEAM_V: ws/logs/<path:allocation>/
NOBODY: (other) ws/site/exec/<str:ticket>/ ws/site/port/ ws/site/download/
""")
# Who reaches another person's deployment, volume, image or address through a behavior or a route (`test_share_matrix`).
SHARED = _lines(r"""
SEE: (start) /dms/node/allocation/inbox/health /dms/node/allocation/inbox/health/register
SEE: /dms/node/allocation/inbox/logs /dms/node/allocation/inbox/stats /dms/node/allocation/stats
SEE: /dms/node/allocations/list /dms/node/container/list /dms/node/deployment/info /dms/node/deployment/list
SEE: /dms/node/deployment/logs /dms/node/deployment/manifest /dms/node/deployment/status /dms/node/graph
SEE: /dms/node/vm/list /dms/token/new account/tokens/ api/v1/allocations/ api/v1/allocations/(?P<pk>[/]+)/
SEE: api/v1/allocations/(?P<pk>[/]+)/attempts/ api/v1/allocations/(?P<pk>[/]+)/logs/
SEE: api/v1/allocations/(?P<pk>[/]+)/use/
SEE: api/v1/allocations/(?P<pk>[/]+)/samples/ api/v1/bid-requests/ api/v1/bid-requests/(?P<pk>[/.]+)/ api/v1/bids/
SEE: api/v1/bids/(?P<pk>[/.]+)/ api/v1/deployments/ api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/
SEE: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/events/ api/v1/events/ api/v1/events/(?P<pk>[/.]+)/
SEE: api/v1/events/export/ deployments/ deployments/<owner:owner>/<str:name>/ deployments/<str:pk>/
SEE: deployments/<str:pk>/versions/ deployments/<str:pk>/stats/ deployments/<str:pk>/stats/series/ jobs/
SEE: deployments/<owner:owner>/<str:name>/logs/ deployments/<owner:owner>/<str:name>/versions/
SEE: deployments/<owner:owner>/<str:name>/usage/ deployments/<owner:owner>/<str:name>/settings/
SEE: deployments/<owner:owner>/<str:name>/details/ deployments/<str:pk>/logs/ deployments/<str:pk>/usage/
SEE: deployments/<str:pk>/settings/ deployments/<str:pk>/details/ deployments/<str:pk>/head/
USE: deployments/<owner:owner>/<str:name>/terminal/ deployments/<owner:owner>/<str:name>/files/
USE: deployments/<owner:owner>/<str:name>/terminal/<str:allocation>/
USE: deployments/<owner:owner>/<str:name>/files/<str:allocation>/ deployments/<str:pk>/terminal/
USE: deployments/<str:pk>/files/
MANAGE: deployments/<owner:owner>/<str:name>/change/ deployments/<owner:owner>/<str:name>/rollback/<int:number>/
OWNER: deployments/<owner:owner>/<str:name>/move/
MANAGE: deployments/<owner:owner>/<str:name>/continue/
MANAGE: deployments/<str:pk>/continue/ POST:deployments/<str:pk>/continue/
USE: /dms/node/deployment/open/token/list /dms/node/deployment/open/token/new /dms/node/deployment/open/token/revoke
USE: /dms/node/allocation/exec/connect /dms/node/allocation/exec/secret
USE: /dms/node/allocation/exec /dms/node/deployment/open DELETE:api/v1/allocations/(?P<pk>[/]+)/files/
USE: POST:api/v1/allocations/(?P<pk>[/]+)/files/ POST:deployments/<str:pk>/files/<str:allocation>/
USE: PUT:api/v1/allocations/(?P<pk>[/]+)/files/ api/v1/allocations/(?P<pk>[/]+)/files/
USE: api/v1/allocations/(?P<pk>[/]+)/files/content/ api/v1/allocations/(?P<pk>[/]+)/results/
USE: api/v1/allocations/(?P<pk>[/]+)/results/newest/ api/v1/allocations/(?P<pk>[/]+)/results/newest/content/
USE: deployments/<str:pk>/results/card/ deployments/<str:pk>/results/download/
USE: api/v1/allocations/(?P<pk>[/]+)/results/manifest/ api/v1/allocations/(?P<pk>[/]+)/results/chunks/
USE: POST:api/v1/allocations/(?P<pk>[/]+)/results/fetched/
USE: POST:api/v1/allocations/(?P<pk>[/]+)/results/checkpoint/
USE: api/v1/allocations/(?P<pk>[/]+)/results/checkpoint/chunks/
USE: api/v1/allocations/(?P<pk>[/]+)/results/copy/ api/v1/allocations/(?P<pk>[/]+)/results/copy/content/
USE: deployments/<str:pk>/files/<str:allocation>/ deployments/<str:pk>/open/<str:allocation>/<int:port>/
USE: deployments/<str:pk>/terminal/<str:allocation>/ open/<str:name>/
USE: api/v1/allocations/(?P<pk>[/]+)/results/metrics/ deployments/<str:pk>/metrics/
MANAGE: /dms/node/allocation/inbox/start /dms/node/allocation/restart /dms/node/allocation/stop
MANAGE: /dms/node/container/stop /dms/node/deployment/delete /dms/node/deployment/publish /dms/node/deployment/share
MANAGE: /dms/node/deployment/shutdown /dms/node/deployment/start /dms/node/vm/stop
MANAGE: deployments/<str:pk>/change/ POST:deployments/<str:pk>/change/ POST:deployments/<str:pk>/update/
MANAGE: deployments/<str:pk>/rollback/<int:number>/ POST:deployments/<str:pk>/rollback/<int:number>/
MANAGE: POST:deployments/<str:pk>/allocation/ POST:deployments/<str:pk>/delete/
MANAGE: POST:deployments/<str:pk>/publish/<str:allocation>/<int:port>/ POST:deployments/<str:pk>/shutdown/
MANAGE: POST:deployments/<str:pk>/start/ deployments/<str:pk>/publish/<str:allocation>/<int:port>/
MANAGE: DELETE:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/ POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/stop/
MANAGE: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/start/
MANAGE: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/restart/
MANAGE: POST:api/v1/allocations/(?P<pk>[/]+)/stop/ POST:api/v1/allocations/(?P<pk>[/]+)/restart/
OWNER: /dms/node/volume/copy /dms/node/volume/copy/cancel /dms/node/volume/copy/list api/v1/transfers/
OWNER: api/v1/transfers/(?P<pk>[/.]+)/ POST:api/v1/transfers/(?P<pk>[/.]+)/cancel/
OWNER: POST:api/v1/volumes/(?P<pk>[/.]+)/copy/
OWNER: /dms/node/volume/backup /dms/node/volume/backup/choose /dms/node/volume/backup/deployment
UNRELATED: /dms/node/deployment/new/previous
UNRELATED: /dms/node/volume/list/backups
OWNER: /dms/node/volume/info/backup volumes/<int:pk>/backups/
OWNER: POST:volumes/<int:pk>/backups/ask/ /dms/node/volume/dataset/publish POST:volumes/<int:pk>/publish/
TEAM_MANAGE: DELETE:api/v1/volumes/(?P<pk>[/.]+)/
OWNER: PATCH:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/
TEAM_SEE: /dms/node/image/list /dms/node/volume/info /dms/node/volume/list api/v1/images/
TEAM_SEE: api/v1/images/(?P<pk>[/.]+)/ api/v1/volumes/ api/v1/volumes/(?P<pk>[/.]+)/ images/ volumes/
TEAM_SEE: volumes/<int:pk>/
TEAM_USE: /dms/node/volume/files DELETE:api/v1/volumes/(?P<pk>[/.]+)/files/ POST:api/v1/volumes/(?P<pk>[/.]+)/files/
TEAM_USE: POST:volumes/<int:pk>/files/ PUT:api/v1/volumes/(?P<pk>[/.]+)/files/ api/v1/volumes/(?P<pk>[/.]+)/files/
TEAM_USE: api/v1/volumes/(?P<pk>[/.]+)/files/content/ volumes/<int:pk>/files/
TEAM_MANAGE: /dms/node/image/delete /dms/node/volume/delete POST:images/<int:pk>/delete/
TEAM_MANAGE: POST:volumes/<int:pk>/delete/
OWNER: /dms/node/capability/get /dms/node/deployment/secret/delete /dms/node/deployment/secret/list
OWNER: deployments/<str:pk>/move/ POST:deployments/<str:pk>/move/
OWNER: /dms/node/deployment/move POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/move/
SEE: /dms/node/deployment/info/move /dms/node/deployment/info/network
SEE: deployments/<str:pk>/network/ deployments/<owner:owner>/<str:name>/network/
USE: /dms/node/deployment/open/client/new /dms/node/deployment/open/client/list /dms/node/deployment/open/client/end
USE: POST:deployments/<str:pk>/connect/ POST:deployments/<str:pk>/disconnect/
SEE: /dms/node/deployment/info/difference /dms/node/deployment/info/history api/v1/versions/
SEE: api/v1/versions/(?P<pk>[/.]+)/
MANAGE: PUT:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/ POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/plan/
MANAGE: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/rollback/ POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/promote/
MANAGE: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/scale/
MANAGE: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/cancel/
SEE: POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/difference/
MANAGE: /dms/node/deployment/update/plan /dms/node/deployment/update/rollback
MANAGE: /dms/node/deployment/update/scale /dms/node/deployment/update/resize
MANAGE: /dms/node/deployment/update/hook/info /dms/node/deployment/update/hook/new
MANAGE: /dms/node/deployment/update/hook/remove /dms/node/deployment/update/hook/renew
MANAGE: POST:deployments/<str:pk>/hook/
SEE: deployments/<str:pk>/hook/
MANAGE: /dms/node/deployment/update /dms/node/deployment/update/cancel /dms/node/deployment/update/promote
OWNER: /dms/node/deployment/run
OWNER: /dms/node/deployment/team POST:deployments/<str:pk>/share/ api/v1/reservations/ api/v1/secrets/
OWNER: api/v1/secrets/(?P<pk>[/.]+)/ secrets/
SEE: deployments/new/
OWNER: volumes/new/ volumes/upload/ volumes/download/
ACTED: api/v1/audit/ audit/
RECIPIENT: /dms/node/deployment/share/leave POST:deployments/<str:pk>/leave/
SEE: /dms/node/deployment/info/schedule /dms/node/deployment/list/schedules schedules/ schedules/<str:pk>/
MANAGE: /dms/node/deployment/schedule/pause /dms/node/deployment/schedule/resume POST:schedules/<str:pk>/act/
OWNER: /dms/node/deployment/schedule/change /dms/node/deployment/schedule/run /dms/node/deployment/schedule/delete
SEE: api/v1/schedules/ api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/
MANAGE: POST:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/pause/ POST:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/resume/
OWNER: PATCH:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/ DELETE:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/
OWNER: POST:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/run/
USE: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/results/
USE: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/results/earlier/
SEE: api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/job/periods/
UNRELATED: /dms/node/deployment/schedule/set
UNRELATED: /dms/node/deployment/array/new /dms/node/volume/create
UNRELATED: /dms/cap/waive /dms/node/container/start /dms/node/deployment/new /dms/node/deployment/plan
UNRELATED: /dms/notice/channel/add /dms/notice/delivery/again
UNRELATED: /dms/node/deployment/secret/set /dms/node/image/pull /dms/node/vm/image/add
""")
# Behaviors below a capability of guest accounts that are not for guests (`test_guest_matrix`).
CLOSED_TO_GUESTS = {
    "/dms/node/deployment/info/move",
    "/dms/node/deployment/open/client/end",
    "/dms/node/deployment/open/client/list",
    "/dms/node/deployment/open/client/new",
    "/dms/node/deployment/open/token/list",
    "/dms/node/deployment/open/token/new",
    "/dms/node/deployment/open/token/revoke",
    "/dms/node/deployment/update/hook/info",
    "/dms/node/deployment/update/hook/new",
    "/dms/node/deployment/update/hook/remove",
    "/dms/node/deployment/update/hook/renew",
    "/dms/node/volume/info/backup",
    "/dms/node/volume/list/backups",
    "/dms/node/volume/list/datasets",
}
# What is sent with a POST where an empty form does not get as far as the question who may.
BODIES: dict[str, dict[str, object]] = {
    "POST:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/scale/": {"replicas": {"hello": 2}},
    "POST:deployments/<str:pk>/share/": {"with": "nobody", "level": "see"},
    "POST:deployments/<str:pk>/update/": {"act": "cancel"},
    "POST:deployments/<str:pk>/disconnect/": {"computer": "x"},
    "POST:deployments/<str:pk>/allocation/": {"act": "stop", "allocation": "hello"},
    "PATCH:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/": {"team": ""},
    "PUT:api/v1/deployments/(?P<pk>[/]+(?:/[/]+)*)/": {"ensemble": "x"},
    "PATCH:api/v1/schedules/(?P<pk>[/]+(?:/[/]+)*)/": {"when": "@daily"},
    "POST:schedules/<str:pk>/act/": {"act": "pause"},
    "POST:deployments/check/": {"source": "x"},
    "POST:images/pull/": {"name": "x"},
    "POST:peers/messages/act/": {"id": "1"},
    "POST:peers/end/": {"did": "did:key:zNobody"},
    "POST:peers/join/": {"link": "x"},
    "POST:peers/ping/": {"did": "did:key:zNobody"},
    "POST:capabilities/do/": {"do": "/dms/cap/inspect", "token": "{}"},
    "POST:people/do/": {"do": "/dms/user/role", "name": "viewer", "role": "viewer"},
}
