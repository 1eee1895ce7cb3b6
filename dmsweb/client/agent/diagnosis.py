"""Checks each step from this computer to a joined site, for `doctor`. It stops at the first step that fails."""

from collections.abc import Iterator

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.client.agent.control import request_route_status
from dmsweb.client.agent.settings import find_last_seen, load_connection_settings
from dmsweb.client.saved_login import SavedLogin
from dmsweb.client.transport import REJOIN_HINT, Transport
from dmsweb.home import Home
from dmsweb.launch.check_result import CheckResult
from node.pages.rules.formats import describe_connection
from node.peers.rules.endpoint import EndpointAddress


def check_joined_site(home: Home, login: SavedLogin) -> list[CheckResult]:
    """Return the steps that pass, and the first that does not."""
    checks = []
    for check in _iter_steps(home, login):
        checks.append(check)
        if not check.ok:
            break
    return checks


def _iter_steps(home: Home, login: SavedLogin) -> Iterator[CheckResult]:
    site = login.name or login.url
    if login.endpoint:
        yield from _iter_route_steps(home, login)
    try:
        account = Transport.connect(home, login.url, login.token).get("/me/")
    except Refusal as refusal:
        is_refused = refusal.status in (401, 403, 404)
        hint = REJOIN_HINT if is_refused and login.name else refusal.hint
        yield _fail("account" if is_refused else "site", site, refusal.detail, hint)
    else:
        yield CheckResult("account", True, f"{site} knows you as {account['name']}")


def _iter_route_steps(home: Home, login: SavedLogin) -> Iterator[CheckResult]:
    site, settings = login.name, load_connection_settings(home)
    try:
        status = request_route_status(home, site, login.endpoint)
    except Refusal as refusal:
        hint = refusal.hint if settings.is_enabled else f"{DMS} machines connection anywhere"
        yield _fail("agent" if settings.is_enabled else "consent", site, refusal.detail, hint)
        return
    yield CheckResult("agent", True, "runs")
    if status.has_relay:
        yield CheckResult("relay", True, "this computer is connected to one")
    elif settings.uses_relays and not status.path:
        hint = "check that this computer is online; a network may want a login, or block the relays"
        yield _fail("relay", site, "this computer reaches no relay", hint)
    if status.path:
        yield CheckResult("connection", True, f"{site}: {describe_connection(status.path, status.rtt_ms)}")
        return
    seen = find_last_seen(home, EndpointAddress.parse(login.endpoint).key)
    since = f" since {seen.astimezone():%Y-%m-%d %H:%M}" if seen else ""
    hint = f"ask its owner whether the PC is on, and to run `{DMS} doctor` there"
    if not settings.uses_relays:
        hint += f"; in another network, you need `{DMS} machines connection anywhere`"
    yield _fail("connection", site, f"{site} has not answered{since}", hint)


def _fail(step: str, site: str, detail: str, hint: str) -> CheckResult:
    return CheckResult(step, False, detail, f"no command reaches {site}", hint, needed=True)
