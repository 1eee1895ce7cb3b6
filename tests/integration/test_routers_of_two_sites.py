"""Two sites use the engine of one machine, and each has routers there."""

from pathlib import Path

from tests.support.engine_machines import create_machines
from tests.support.routers import create_mesh, list_reachable
from workers.executors.docker.engine import Engine
from workers.network.router.routers import Routers


def test_routers_of_two_sites_on_one_machine_are_isolated(tmp_path: Path) -> None:
    with (
        create_machines("", "cone") as made,
        create_mesh(made.machines, tmp_path) as first,
        create_mesh(made.machines, tmp_path, {"": "10.216.8.0/22"}) as second,
    ):
        shared = second.sides[0]
        engine = Engine({"DOCKER_HOST": shared.machine.docker_host})
        shared.routers = Routers(engine, "did:key:another", tmp_path / "another")
        (near, far), (other_near, other_far) = (
            [one.guest(side, side.id) for side in one.sides] for one in (first, second)
        )
        targets = {"first": near.address, "second": other_near.address}
        try:
            first.linked()
            second.linked()
            assert list_reachable(far.inside, targets) == {"first"}
            assert list_reachable(other_far.inside, targets) == {"second"}
            assert shared.routers.list_deployments() == [second.id]
        finally:
            shared.routers.remove(second.id)
        assert list_reachable(other_far.inside, targets) == set()
        assert list_reachable(far.inside, targets) == {"first"}
