"""An allocation that runs here for another site, and that site's requests for its streams."""

from typing import Any

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.services import ensure_peer_identity
from deployments.models import Allocation, Deployment, Job
from deployments.remote.services.grants import grant_ensemble_access
from node.actors.invocation import invoke
from tests.support.web.exec_socket import create_running_instance


def create_guest_allocation(people) -> tuple[Identity, Allocation]:
    """An allocation that runs here for another site, in its round 2."""
    orchestrator = ensure_peer_identity(encode_did_key(PrivateKey.generate().public))
    row = create_running_instance(people)
    Deployment.objects.filter(pk=row.deployment_id).update(owner=orchestrator, site=orchestrator.did)
    Allocation.objects.filter(pk=row.pk).update(owner=orchestrator)
    Job.objects.create(deployment_id=row.deployment_id, site=orchestrator.did, epoch=2)
    grant_ensemble_access(orchestrator.did, row.deployment_id)
    return orchestrator, row


def ask_allocation(who: Identity, row: Allocation, what: str, **payload: Any) -> Any:
    path = f"/dms/ensemble/{row.deployment_id}/allocation/{what}"
    asked = {"Epoch": 2, "AllocName": "here.hello"} | payload
    return invoke(identity=who, path=path, payload=asked, source="peer", remote_addr="::1").wire()
