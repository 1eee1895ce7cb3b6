"""Clears the cache that a person has on a machine of another site. This site keeps no row of it."""

from pydantic import ValidationError

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.remote.services.routing import route_to_site
from deployments.volumes import messages
from node.models import Node
from node.volumes.person_keys import append_person_key, derive_person_key
from node.volumes.rules import JOB_CACHE_VOLUME


def clear_remote_cache(person: Identity, node: Node) -> int:
    """Have the node's site delete the cache, and return its size. Raise Refusal while a job uses it."""
    name = append_person_key(JOB_CACHE_VOLUME, derive_person_key(person.did, node.site))
    request = messages.DeleteRequest(peer=node.peer_id, name=name)
    try:
        response = route_to_site(node.site, messages.DELETE, request.wire())
        return messages.Deleted.model_validate(response.payload).used_bytes
    except ValidationError:
        raise Refusal("bad_answer", f"the answer of {node.name} makes no sense", status=502) from None
    except Refusal as refusal:
        if refusal.code == "not_found":
            raise Refusal("not_found", f"you have no cache on {node.name}", status=404) from None
        if refusal.code == "invalid_request":
            detail = f"the release on {node.name} does not let guests clear their caches"
            hint = f"its owner can, with {DMS} lending clear-caches"
            raise Refusal("not_supported", detail, status=409, hint=hint) from None
        raise
