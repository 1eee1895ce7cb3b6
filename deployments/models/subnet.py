"""The private network of a deployment: the orchestrator's plan, and the part that each node of this site has in it."""

from django.db import models
from django.utils import timezone

from deployments.networks.rules.parties import Outage, PlannerState
from deployments.networks.rules.wire import NetworkPlan, Report
from node.models import Node


class Subnet(models.Model):
    """The private network of a deployment that this site orchestrates, and that has more than one member.

    It outlasts the end of the deployment without any key, so that a later start has the same addresses.
    """

    deployment = models.OneToOneField(
        "deployments.Deployment",
        primary_key=True,
        on_delete=models.CASCADE,
        related_name="subnet",
        help_text="The deployment to which the private network belongs.",
    )
    plan = models.JSONField(
        default=dict,
        blank=True,
        help_text=(
            "The members, keys and addresses of the network. Empty while the network has fewer than two "
            "members."
        ),
    )
    reports = models.JSONField(
        default=dict, blank=True, help_text="By member ID: the state that the member last reported."
    )
    memory = models.JSONField(
        "planner state",
        default=dict,
        blank=True,
        help_text=(
            "The facts that the planner carries over from one plan to the next, such as former addresses "
            "and outages."
        ),
    )
    troubles = models.JSONField(
        "errors",
        default=dict,
        blank=True,
        help_text="By peer ID: why that machine could not join the network.",
    )

    def __str__(self) -> str:
        return f"private network of {self.deployment_id[:8]}"

    @property
    def parsed_plan(self) -> NetworkPlan:
        """Its `plan`, parsed."""
        return NetworkPlan.model_validate(self.plan or {"generation": 1})

    @property
    def parsed_reports(self) -> dict[str, Report]:
        """Its `reports`, parsed."""
        return {key: Report.model_validate(report) for key, report in self.reports.items()}

    @property
    def parsed_memory(self) -> PlannerState:
        """Its `memory`, parsed."""
        return PlannerState.model_validate(self.memory)

    @property
    def outages(self) -> tuple[Outage, ...]:
        """The pairs of machines that cannot reach each other."""
        return self.parsed_memory.outages


class Router(models.Model):
    """A node of this site as a member of the network of a deployment or a job. The node leaves when the row is gone."""

    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="routers",
        help_text="The deployment in whose private network the node takes part.",
    )
    node = models.ForeignKey(
        Node, on_delete=models.CASCADE, related_name="routers", help_text="The node that runs the router."
    )
    plan = models.JSONField(help_text="The network configuration that the node has to apply.")
    report = models.JSONField(
        null=True, blank=True, help_text="The state of the router, as the node last reported."
    )
    changed_at = models.DateTimeField(default=timezone.now, help_text="When the plan last changed.")

    class Meta:
        constraints = [models.UniqueConstraint(fields=["deployment", "node"], name="one_router_a_node")]

    def __str__(self) -> str:
        return f"router of {self.deployment_id[:8]} on {self.node}"

    @property
    def parsed_plan(self) -> NetworkPlan:
        """Its `plan`, parsed."""
        return NetworkPlan.model_validate(self.plan)

    @property
    def parsed_report(self) -> Report | None:
        """Its `report`, parsed."""
        return Report.model_validate(self.report) if self.report else None
