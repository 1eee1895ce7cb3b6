"""Checks of the iroh endpoint, of the connection to each pooled site, and of a site with several hosts."""

from capabilities.rules.product import DMS
from dmsweb.client import answers
from dmsweb.launch.check_result import CheckResult

NAME = "connection"
TRANSPORT_LABELS = {"https": "HTTPS", "libp2p": "libp2p", "iroh": "iroh"}


def check_connections(response: answers.ConnectionsCheckResponse | None) -> list[CheckResult]:
    """Return the state of the endpoint, and a result for each pooled site. A site that is down gives no response."""
    if response is None:
        return [CheckResult(NAME, True, "connections to other sites are checked while the site runs")]
    return [_check_endpoint(response["Endpoint"]), *map(_check_site, response["Sites"])]


def _check_endpoint(endpoint: answers.CheckedEndpoint) -> CheckResult:
    if endpoint["State"] == "off":
        detail = f"off; `{DMS} machines connection anywhere` lets pooled sites connect through home routers"
        return CheckResult(NAME, True, detail)
    if endpoint["State"] == "starting":
        return CheckResult(NAME, True, "the endpoint is starting")
    if endpoint["State"] == "down":
        return CheckResult(
            NAME,
            False,
            f"the endpoint is down: {endpoint['Detail']}",
            "sites behind home routers cannot connect",
            f"see the logs of the workers, then run `{DMS} site down` and `{DMS} up`",
        )
    addresses = f"UDP addresses: {', '.join(endpoint['Addresses']) or 'none'}"
    if endpoint["Mode"] == "direct":
        return CheckResult(NAME, True, f"directly only; {addresses}")
    if endpoint["Relay"]:
        return CheckResult(NAME, True, f"from anywhere, with the relay {endpoint['Relay']}; {addresses}")
    return CheckResult(
        NAME,
        False,
        f"from anywhere, but no relay answers; {addresses}",
        "sites in other homes can connect only if a router forwards a port",
        "check this machine's Internet access, and the relays in DMS_RELAY_URLS or on the page Settings",
    )


def _check_site(site: answers.CheckedSite) -> CheckResult:
    name = f"site {site['Name']}"
    if site["Problem"]:
        return CheckResult(name, False, site["Problem"], site["Effect"], site["Hint"])
    route = TRANSPORT_LABELS.get(site["Via"], site["Via"])
    if "Relayed" in site:
        route += ", relayed" if site["Relayed"] else ", direct"
    if site.get("RTT") is not None:
        route += f", {site['RTT']:.0f} ms"
    if site.get("Incoming"):
        return CheckResult(name, True, f"reachable in both directions ({route})")
    return CheckResult(name, True, f"reachable from here ({route}); the other direction could not be tested")


def check_host_redundancy(response: answers.HostsResponse) -> list[CheckResult]:
    """Return who leads, and for each host whether the site would outlive it."""
    checks = [CheckResult("leader", True, host["Name"]) for host in response["Hosts"] if host["Leads"]]
    for host in response["Hosts"]:
        name, risks = f"host {host['Name']}", host["Risks"]
        cost = f"if {host['Name']} is lost, the site stops or loses data"
        checks += [CheckResult(name, False, risk["Text"], cost, risk["Hint"]) for risk in risks]
        checks += [] if risks else [CheckResult(name, True, "the site would survive its loss")]
    return checks
