"""The needs that each behavior can take away. A test demands a decision for every behavior that changes something."""

from functools import partial
from typing import Final

from deployments.needs import checks
from deployments.needs.checks import find_machine_needs
from deployments.needs.watch import NeedFinder, start_needs_watch
from node.actors.impact import WATCHES, ImpactWatch

PLACE: Final = (find_machine_needs,)
MACHINE: Final = (find_machine_needs, checks.find_container_needs)
OTHER_WORK: Final = (checks.find_predecessor_needs, checks.find_service_needs)
DELETION: Final = (*OTHER_WORK, checks.find_results_needs)
TOKENS: Final = (checks.find_role_needs, checks.find_predecessor_needs, find_machine_needs)
DATASETS: Final = (checks.find_dataset_needs, checks.find_stopped_dataset_needs)
# Secrets, datasets and allowances also come with a team.
MEMBERSHIP: Final = (*TOKENS, checks.find_secret_needs, checks.find_stopped_secret_needs, *DATASETS)

AT_RISK: Final[dict[str, tuple[NeedFinder, ...]]] = {
    "/dms/allowance/withdraw": PLACE,
    "/dms/backup/remove": (checks.find_backup_needs,),
    "/dms/cap/anchor": TOKENS,
    "/dms/cap/remove": TOKENS,
    "/dms/cap/revoke": TOKENS,
    "/dms/cap/revoke/anchor": TOKENS,
    "/dms/cap/waive": TOKENS,
    "/dms/node/allocation/stop": OTHER_WORK,
    "/dms/node/capability/set": PLACE,
    "/dms/node/container/stop": OTHER_WORK,
    "/dms/node/cost/budget/set": (checks.find_budget_needs,),
    "/dms/node/deployment/array/cancel": OTHER_WORK,
    "/dms/node/deployment/array/delete": DELETION,
    "/dms/node/deployment/consent/accept": PLACE,
    "/dms/node/deployment/consent/own": (*PLACE, checks.find_budget_needs),
    "/dms/node/deployment/delete": DELETION,
    "/dms/node/deployment/price/limit": (checks.find_price_needs,),
    "/dms/node/deployment/prune": (*OTHER_WORK, checks.find_container_needs),
    "/dms/node/deployment/schedule/delete": (checks.find_predecessor_needs, checks.find_results_needs),
    "/dms/node/deployment/secret/delete": (checks.find_secret_needs,),
    "/dms/node/deployment/secret/set": (checks.find_secret_needs,),  # it can make a name ambiguous
    "/dms/node/deployment/share": (checks.find_predecessor_needs, *PLACE, checks.find_budget_needs),
    "/dms/node/deployment/share/leave": (checks.find_predecessor_needs,),
    "/dms/node/deployment/shutdown": OTHER_WORK,
    "/dms/node/deployment/team": (checks.find_predecessor_needs, *PLACE, checks.find_budget_needs),
    "/dms/node/deployment/update": (checks.find_service_needs,),
    "/dms/node/deployment/update/cancel": (checks.find_service_needs,),
    "/dms/node/deployment/update/resize": (checks.find_service_needs,),
    "/dms/node/deployment/update/rollback": (checks.find_service_needs,),
    "/dms/node/deployment/update/scale": (checks.find_service_needs,),
    "/dms/node/drain": (*PLACE, *OTHER_WORK),
    "/dms/node/onboarding/offboard": MACHINE,
    "/dms/node/onboarding/onboard": PLACE,
    "/dms/node/peers/block": PLACE,
    "/dms/node/peers/end": MACHINE,
    "/dms/node/preferences/set": PLACE,
    "/dms/node/quota/set": (checks.find_quota_needs,),
    "/dms/node/vm/image/delete": (checks.find_disk_image_needs,),
    "/dms/node/vm/stop": OTHER_WORK,
    "/dms/node/volume/assign": (checks.find_volume_needs, checks.find_stopped_volume_needs),
    "/dms/node/volume/copy": (checks.find_volume_needs,),
    "/dms/node/volume/dataset/audience": (*DATASETS, *PLACE),
    "/dms/node/volume/dataset/publish": (*DATASETS, *PLACE),  # it can set the audience
    "/dms/node/volume/dataset/withdraw": DATASETS,
    "/dms/node/volume/delete": (checks.find_volume_needs,),
    "/dms/node/volume/restore": (checks.find_volume_needs,),
    "/dms/node/workers/end": (*MACHINE, *OTHER_WORK),
    "/dms/organisation/member": MEMBERSHIP,
    "/dms/organisation/remove": MEMBERSHIP,
    "/dms/role/set": MEMBERSHIP,
    "/dms/team/member": MEMBERSHIP,
    "/dms/team/remove": MEMBERSHIP,
    "/dms/tokenomics/contract/terminate": (checks.find_contract_needs,),
    "/dms/user/disable": (checks.find_role_needs,),
    "/dms/user/role": TOKENS,
}
# The needs whose loss is a loss of data, which a script has to confirm. A behavior called `delete` says that itself.
DATA_AT_RISK: Final[dict[str, tuple[NeedFinder, ...]]] = {
    "/dms/node/deployment/prune": (checks.find_container_needs,),
    "/dms/node/onboarding/offboard": (checks.find_container_needs,),
    "/dms/node/peers/end": (checks.find_container_needs,),
    "/dms/node/volume/assign": (checks.find_volume_needs,),
    "/dms/node/volume/copy": (checks.find_volume_needs,),
    "/dms/node/volume/dataset/withdraw": (checks.find_dataset_needs,),
    "/dms/node/volume/restore": (checks.find_volume_needs,),
    "/dms/node/workers/end": (checks.find_container_needs,),
}
# These wait for registries and other sites, which no transaction may do. So they warn without asking first.
WARN_ONLY: Final = (
    "/dms/node/deployment/update",
    "/dms/node/deployment/update/resize",
    "/dms/node/deployment/update/rollback",
    "/dms/node/deployment/update/scale",
)


def register_watches() -> None:
    """Let the dispatcher check these behaviors."""
    for path, finders in AT_RISK.items():
        WATCHES[path] = ImpactWatch(
            partial(start_needs_watch, finders),
            can_roll_back=path not in WARN_ONLY,
            begin_data_watch=partial(start_needs_watch, DATA_AT_RISK.get(path, ())),
        )
