"""A deployment on a simulated site, as a test follows it."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from deployments.models import Allocation, Deployment
from tests.support.simulation.container import Container

if TYPE_CHECKING:
    from tests.support.simulation.machine import Machine
    from tests.support.simulation.site import Site


@dataclass(frozen=True)
class DeploymentHandle:
    """Every property reads the present state."""

    site: Site
    id: str

    @property
    def status(self) -> str:
        """The status, or "" once the deployment is deleted."""
        rows = self.site.database.query("SELECT status FROM deployments_deployment WHERE id = ?", self.id)
        return rows[0][0] if rows else ""

    @property
    def row(self) -> Deployment:
        with self.site:
            return Deployment.objects.get(pk=self.id)

    @property
    def instances(self) -> list[Allocation]:
        """All instances with their nodes, oldest first."""
        with self.site:
            rows = Allocation.objects.filter(deployment=self.id).select_related("node")
            return list(rows.order_by("created_at"))

    @property
    def timeline(self) -> list[str]:
        with self.site:
            return [event.text for event in self.row.events.order_by("pk")]

    @property
    def containers(self) -> list[Container]:
        """All containers that have ever started for it on any machine, oldest first."""
        started = (
            container for machine in self.site.world.machines for container in self._list_started(machine)
        )
        return sorted(started, key=lambda container: container.started_at_s)

    @property
    def running(self) -> list[Container]:
        return [container for container in self.containers if container.is_running]

    @property
    def machines(self) -> list[Machine]:
        """The machines on which a container of it runs."""
        return [
            machine
            for machine in self.site.world.machines
            if any(container.is_running for container in self._list_started(machine))
        ]

    def wait_for(self, *statuses: str, within_s: float = 120) -> None:
        """Let the world run until the deployment has one of the statuses."""
        self.site.world.run_until(lambda: self.status in statuses, within_s, what=f"the status {statuses}")

    def stop(self, **payload: Any) -> Any:
        return self.site.invoke("/dms/node/deployment/shutdown", ID=self.id, **payload)

    def start(self, **payload: Any) -> Any:
        return self.site.invoke("/dms/node/deployment/start", ID=self.id, **payload)

    def update(self, ensemble: dict[str, Any] | str, **payload: Any) -> Any:
        return self.site.invoke(
            "/dms/node/deployment/update", EnsembleID=self.id, Ensemble=ensemble, **payload
        )

    def move(self, machine: Machine, **payload: Any) -> Any:
        return self.site.invoke("/dms/node/deployment/move", ID=self.id, To=machine.name, **payload)

    def read_log(self, allocation: str = "main", **payload: Any) -> Any:
        return self.site.invoke(
            "/dms/node/deployment/logs", EnsembleID=self.id, AllocationName=allocation, **payload
        )

    def _list_started(self, machine: Machine) -> list[Container]:
        return [
            container
            for container in machine.engine.history
            if container.request.deployment_id == self.id and container.execution.started_at
        ]
