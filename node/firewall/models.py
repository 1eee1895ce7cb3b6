"""The table of the owners' firewall rules."""

from django.db import models

from capabilities.audit.recorder import Recorded
from node.firewall.rules.policy import EgressRule, Reach, parse_opening


class FirewallRule(Recorded):
    """The network access that a node allows to local users, to all guests, or to one other site."""

    node = models.ForeignKey(
        "node.Node",
        on_delete=models.CASCADE,
        related_name="firewall_rules",
        help_text="The node whose firewall applies the rule.",
    )
    whom = models.CharField(
        "applies to",
        max_length=160,
        help_text=(
            "Whose workloads the rule covers: own (this site's), guests (all other sites'), or the DID of "
            "one site."
        ),
    )
    reach = models.CharField(
        max_length=10,
        blank=True,
        choices=[(choice.value, choice.value) for choice in Reach],
        help_text="Which networks the workloads may connect to. Empty: the default for these workloads.",
    )
    allowed = models.JSONField(
        "allowed addresses",
        default=list,
        blank=True,
        help_text="Further addresses that the workloads may connect to, such as 192.168.1.20:445/tcp.",
    )

    class Meta:
        ordering = ["whom"]
        constraints = [models.UniqueConstraint(fields=["node", "whom"], name="firewall_rule_once")]

    def __str__(self) -> str:
        return f"firewall rule for {self.whom}"

    @property
    def rule(self) -> EgressRule:
        """The row as a value."""
        return EgressRule(Reach(self.reach) if self.reach else None, tuple(map(parse_opening, self.allowed)))
