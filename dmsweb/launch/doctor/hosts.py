"""Checks of a site with several hosts."""

from __future__ import annotations

from dmsweb.cli.common import answers
from dmsweb.launch.doctor.check import Check


def survival(answer: answers.HostsResponse) -> list[Check]:
    """Return who leads, and for each host whether the site would outlive it."""
    checks = [Check("leader", True, host["Name"]) for host in answer["Hosts"] if host["Leads"]]
    for host in answer["Hosts"]:
        name, risks = f"host {host['Name']}", host["Risks"]
        cost = f"if {host['Name']} is lost, the site stops or loses data"
        checks += [Check(name, False, risk["Text"], cost, risk["Hint"]) for risk in risks]
        checks += [] if risks else [Check(name, True, "the site would outlive its loss")]
    return checks
