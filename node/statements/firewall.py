"""The events of a machine's firewall."""

from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from node.firewall.rules.standing import FirewallStatus, State

NAMED_MAX: Final = 5


@statement("firewall_tested")
class FirewallTested(Statement):
    """A test of the firewall has another result than the one before."""

    state: State
    detail: str
    hint: str

    def describe(self) -> str:
        result = FirewallStatus(self.state, self.detail).said
        return f"{result}; {self.hint}" if self.hint else result


@statement("firewall_misses_work")
class FirewallMissesWork(Statement):
    """Deployments run that started before the firewall. A few of them are named."""

    deployment_ids: tuple[str, ...]

    def describe(self) -> str:
        named = ", ".join(key[:8] for key in self.deployment_ids[:NAMED_MAX])
        unnamed = len(self.deployment_ids) - NAMED_MAX
        more = f" and {unnamed} more" if unnamed > 0 else ""
        return (
            f"the firewall does not cover {named}{more}, which began without it; "
            f"{DMS} machines firewall status has the list"
        )


@statement("firewall_waiver_changed")
class FirewallWaiverChanged(Statement):
    """An operator has allowed work to run while the firewall fails, or has withdrawn that."""

    person: str
    accepted: bool

    def describe(self) -> str:
        decision = "accepts" if self.accepted else "no longer accepts"
        return f"{self.person} {decision} that guests reach everything while the firewall does not hold"


@statement("firewall_rule_changed", "{person} has changed the firewall rule for {subject}")
class FirewallRuleChanged(Statement):
    """An operator has changed a rule. Everybody reads the timeline, so only the audit log has the addresses."""

    person: str
    subject: str


@statement(
    "firewall_tampered",
    "another program has removed or changed the firewall's table, and the machine has loaded it again; "
    "after `nft flush ruleset` the container engine needs a restart",
)
class FirewallTampered(Statement):
    """The firewall's table was not as the machine had loaded it."""


@statement("firewall_stopped_guests", "{detail}; containers stopped because of this: {container_count}")
class FirewallStoppedGuests(Statement):
    """The firewall could not be loaded, so the containers of guests were stopped."""

    detail: str
    container_count: int
