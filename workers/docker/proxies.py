"""The `proxies` of Docker's config.json as variables of containers and builds. The engine itself never reads them."""

import json
import logging
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from docker.utils.config import find_config_file

from capabilities.rules.variables import parse_variables
from node.machines.rules.executors import get_abilities
from workers.docker.engine import Engine
from workers.executors.order import ExecutionRequest, ProxyGrant

logger = logging.getLogger(__name__)

NO_PROXY: Final = "no_proxy"
PROXY_VARIABLES: Final = ("http_proxy", "https_proxy", "ftp_proxy", "all_proxy", NO_PROXY)
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1", ".internal")
# Up to the last `@`, because people leave that and `/` unescaped in passwords.
CREDENTIALS: Final = re.compile(r"\A([a-z][a-z0-9+.-]*://)?.*@", re.IGNORECASE | re.DOTALL)


def get_container_proxies(engine: Engine, request: ExecutionRequest) -> dict[str, str]:
    """Return the variables to add to a container. Requests within its deployment bypass the proxy."""
    proxies, grant = _get_granted_proxies(engine, request)
    if proxies.keys() - {NO_PROXY} and proxies.get(NO_PROXY) != "*":
        hosts = (proxies.get(NO_PROXY, ""), *LOCAL_HOSTS, *grant.direct_hosts)
        proxies[NO_PROXY] = ",".join(filter(None, hosts))
    own_values = parse_variables(request.workload.environment)
    return _hide_engine_proxies(engine, request, own_values) | _spell_variables(proxies, own_values)


def get_build_proxies(engine: Engine, request: ExecutionRequest) -> dict[str, str]:
    """Return the variables to add to the commands of a build."""
    proxies, _ = _get_granted_proxies(engine, request)
    own_values = request.workload.build.args if request.workload.build else {}
    return _hide_engine_proxies(engine, request, own_values) | _spell_variables(proxies, own_values)


def strip_credentials(address: str) -> str:
    """Return the address of a proxy without its user and password."""
    return CREDENTIALS.sub(r"\1", address)


def _hide_engine_proxies(
    engine: Engine, request: ExecutionRequest, own_values: Mapping[str, str]
) -> dict[str, str]:
    """Return variables that override those of Podman's service, unless the work may have their passwords."""
    if not engine.traits.podman or (_may_use_proxies(request) and request.get_proxy_grant().credentials):
        return {}
    spellings = (spelling for name in PROXY_VARIABLES for spelling in (name.upper(), name))
    # An empty variable would turn off the proxy that the workload sets in the other spelling.
    return {
        spelling: own_values.get(spelling.swapcase(), "")
        for spelling in spellings
        if spelling not in own_values
    }


def _may_use_proxies(request: ExecutionRequest) -> bool:
    # The variables of an emulator would not reach its virtual machine.
    return not (request.is_guest or request.egress.guarded or get_abilities(request.executor).boots_guest)


def _get_granted_proxies(engine: Engine, request: ExecutionRequest) -> tuple[dict[str, str], ProxyGrant]:
    if not _may_use_proxies(request):
        return {}, ProxyGrant()
    engine.client()  # its address comes with the connection
    if not (proxies := _read_proxies(engine.address)):
        return {}, ProxyGrant()
    grant = request.get_proxy_grant()
    if not grant.credentials:
        proxies = {name: strip_credentials(address) for name, address in proxies.items()}
    return proxies, grant


def _read_proxies(engine_address: str) -> dict[str, str]:
    """Return the settings for this engine, or else the default ones, by the names of their variables."""
    if (path := find_config_file()) is None:
        return {}
    try:
        sections = json.loads(Path(str(path)).read_text()).get("proxies") or {}
        section = sections.get(engine_address, sections.get("default")) or {}
        settings = {key.lower(): value for key, value in section.items() if isinstance(value, str)}
    except (OSError, ValueError, AttributeError) as error:
        logger.warning("the proxies in %s cannot be read: %s", path, type(error).__name__)
        return {}
    return {name: value for name in PROXY_VARIABLES if (value := settings.get(name.replace("_", "")))}


def _spell_variables(proxies: Mapping[str, str], own_names: Iterable[str]) -> dict[str, str]:
    """Return each variable in upper and lower case, unless the workload sets it in either.

    Docker's client would add the other spelling, which many programs would prefer to the workload's own choice.
    """
    overridden = {name.lower() for name in own_names}
    return {
        spelling: value
        for name, value in proxies.items()
        if name not in overridden
        for spelling in (name.upper(), name)
    }
