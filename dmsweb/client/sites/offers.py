"""Asks a joined site whether it could run new work. The site learns the size of the work, but not its content."""

import json
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import Ensemble
from dmsweb.client import answers
from dmsweb.client.rerun.previous_job import RunIdentity, fetch_previous_job
from dmsweb.client.retry import is_transient
from dmsweb.client.session import SiteSession
from dmsweb.client.submission import build_on_field
from node.machines.rules.executors import get_abilities

PLAN: Final = "/dms/node/deployment/plan"
# A plan pulls no image, so any name will do.
PLACEHOLDER_IMAGE: Final = "alpine"
# The agreement has ended, or the site has no machine of the name in `On`.
DECLINING_STATUSES: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


@dataclass(frozen=True, slots=True)
class Offer:
    """A site's response about new work. `previous` is its response about earlier runs of the same command."""

    previous: answers.PreviousJobResponse | None
    existing_volumes: int = 0
    fits_now: bool = False
    fits_later: bool = False


def build_size_ensemble(ensemble: Ensemble) -> str:
    """Return an ensemble with the same resources and named volumes, without images, commands, variables and files."""
    allocations = {}
    for name, spec in ensemble.allocations.items():
        image = {"image": PLACEHOLDER_IMAGE} if get_abilities(spec.executor).uses_container_images else {}
        allocations[name] = {
            "type": spec.type,
            "executor": spec.executor,
            "resources": spec.document()["resources"],
            "execution": {"type": spec.executor, "params": image | {"cmd": ["true"]}},
            "volume": [
                {"type": volume.type, "src": volume.src, "mount_destination": volume.mount_destination}
                for volume in spec.volumes
                if volume.src and not volume.src.startswith("/")
            ],
        }
    nodes = {name: {"allocations": list(node.allocations)} for name, node in ensemble.nodes.items()}
    return json.dumps({"V1": {"allocations": allocations, "nodes": nodes}})


def fetch_offer(
    session: SiteSession, size_ensemble: str, machine: str, identity: RunIdentity | None
) -> Offer:
    """Return what a site offers. Raise Refusal if it does not respond, takes no new work, or lacks the `machine`."""
    previous = fetch_previous_job(session, identity) if identity else None
    try:
        plan = session.call(PLAN, {"Ensemble": size_ensemble, **build_on_field(machine)})
    except Refusal as refusal:
        if refusal.status in DECLINING_STATUSES or is_transient(refusal, while_waiting=True):
            raise
        return Offer(previous)  # if it is chosen all the same, the submission says what is wrong
    existing_volumes = sum(bool(volume["exists"]) for volume in plan["volumes"])
    return Offer(previous, existing_volumes, bool(plan["placeable"]), bool(plan["would_queue"]))
