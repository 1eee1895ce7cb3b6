"""Checks of a site with several hosts."""

from dmsweb.client import answers
from dmsweb.launch.doctor.check import CheckResult


def check_host_redundancy(response: answers.HostsResponse) -> list[CheckResult]:
    """Return who leads, and for each host whether the site would outlive it."""
    checks = [CheckResult("leader", True, host["Name"]) for host in response["Hosts"] if host["Leads"]]
    for host in response["Hosts"]:
        name, risks = f"host {host['Name']}", host["Risks"]
        cost = f"if {host['Name']} is lost, the site stops or loses data"
        checks += [CheckResult(name, False, risk["Text"], cost, risk["Hint"]) for risk in risks]
        checks += [] if risks else [CheckResult(name, True, "the site would survive its loss")]
    return checks
