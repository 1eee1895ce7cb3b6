"""Small ensembles for simulated sites. `tests.support.simulation.shell` has the commands that a script may use."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.support.simulation.machine import Machine

type Tree = dict[str, Any]


def make_allocation(
    kind: str, script: str = "", *, image: str = "app:1", cores: float = 1, **fields: Any
) -> Tree:
    """Return a `task` or a `service`. `fields` are further keys of the allocation."""
    command = {"cmd": ["sh", "-c", script]} if script else {}
    return {
        "type": kind,
        "executor": "docker",
        "resources": {"cpu": {"cores": cores}, "ram": {"size": "256MiB"}, "disk": {"size": "1GiB"}},
        "execution": {"type": "docker", "image": image, **command},
    } | fields


def make_ensemble(
    allocations: Tree, *, on: Machine | None = None, node: Tree | None = None, **root: Any
) -> Tree:
    """Return an ensemble with one node, which has the further keys `node`. `on` pins it to a machine."""
    pin = {"peer": on.peer_id} if on else {}
    here = {"allocations": list(allocations), **pin, **(node or {})}
    return {"allocations": allocations, "nodes": {"here": here}} | root


def make_job(script: str = "", *, on: Machine | None = None, node: Tree | None = None, **fields: Any) -> Tree:
    """Return an ensemble with the task `main`. Without a script, it completes after a second."""
    return make_ensemble({"main": make_allocation("task", script, **fields)}, on=on, node=node)


def make_service(
    script: str = "", *, on: Machine | None = None, node: Tree | None = None, **fields: Any
) -> Tree:
    """Return an ensemble with the service `main`. Without a script, it runs for ever."""
    return make_ensemble({"main": make_allocation("service", script, **fields)}, on=on, node=node)
