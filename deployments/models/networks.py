"""Private networks: the orchestrator's plan, each node's router, and the computers that people have connected."""

import secrets

from django.db import models
from django.utils import timezone

from capabilities.models import Credential, Identity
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


def new_key() -> str:
    """Return the id of a new client. It is random, because the plan carries it to other sites."""
    return secrets.token_hex(6)


class SubnetClient(Credential):
    """A computer in the private network of a deployment. The site knows only its public key.

    The row is deleted when somebody disconnects it, when it expires, when the deployment ends, and when its person may
    no longer use the deployment.
    """

    id = models.CharField(
        "ID",
        primary_key=True,
        max_length=12,
        default=new_key,
        editable=False,
        help_text="The random ID of the connected computer.",
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="clients",
        help_text="The deployment to whose private network the computer is connected.",
    )
    identity = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="subnet_clients",
        verbose_name="person",
        help_text="The person who connected the computer.",
    )
    name = models.CharField(
        max_length=64, blank=True, help_text="A name that tells people which computer this is."
    )
    public_key = models.CharField(
        max_length=44, editable=False, help_text="The computer's WireGuard public key."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the computer was connected."
    )
    expires_at = models.DateTimeField(
        null=True, blank=True, help_text="When the computer's access ends. Empty: no time limit."
    )

    class Meta:
        ordering = ["created_at", "id"]
        constraints = [
            models.UniqueConstraint(fields=["deployment", "public_key"], name="one_client_for_a_key")
        ]

    def __str__(self) -> str:
        return self.name or self.pk

    @property
    def member_id(self) -> str:
        """Its id in the plan of the network."""
        return f"client:{self.pk}"
