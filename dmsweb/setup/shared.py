"""The database and broker addresses that a worker node of this site receives."""

from typing import Any

from django.conf import settings

from dmsweb.env import env_text
from dmsweb.launch.site_addresses import SharedAddresses
from node.peers.services.peers import list_own_addresses
from node.site.rules import list_invitation_warnings


def describe_shared_addresses() -> dict[str, Any]:
    """Return the addresses, with the faults that keep another machine from using them, and warnings."""
    addresses = SharedAddresses(
        env_text("DMS_WORKER_DATABASE_URL") or env_text("DATABASE_URL"),
        env_text("DMS_WORKER_REDIS_URL") or settings.REDIS_URL,
    )
    loopback_variables = addresses.list_loopback_variables()
    warnings = [
        f"{name} is a loopback address, which only this machine can reach. Set DMS_WORKER_{name} to the address "
        "that other machines can reach"
        for name in loopback_variables
    ]
    warnings += list_invitation_warnings(list_own_addresses())
    return {
        "database_url": addresses.database_url,
        "redis_url": addresses.redis_url,
        "faults": addresses.list_problems(),
        "warnings": warnings,
    }
