"""The meaning of `redundancy` beyond its number: the names of standbys, and what they will not have."""

from deployments.ensemble.model import Ensemble, NodeSpec
from deployments.ensemble.problems import Problem, join_field_path
from deployments.statements.groups import format_group_names

HINT = "let the service copy its data to another machine by itself, or leave `redundancy` out"


def format_standby_name(node: str, number: int) -> str:
    """Return the id that a standby of an ensemble node has in the manifest. `number` counts from 1."""
    return f"{node}-standby-{number}"


def find_standby_data_warning(ensemble: Ensemble, node: NodeSpec) -> Problem | None:
    """Return which data a standby of an ensemble node will not have; None if it has no standby, or no volume."""
    specs = (ensemble.allocations[name] for name in node.allocations if name in ensemble.allocations)
    paths = [
        f"{volume.mount_destination} of {spec.name}"
        for spec in (specs if node.redundancy else ())
        for volume in spec.volumes
        if not volume.read_only
    ]
    if not paths:
        return None
    paths_text = ", ".join(paths[:3]) + (f" and {len(paths) - 3} more" if len(paths) > 3 else "")
    text = (
        f"a standby of {format_group_names([node.name])} will not have what was written to {paths_text}: "
        "volumes stay on their machine, so it takes over with empty ones, or with an older copy"
    )
    return Problem(join_field_path(join_field_path("nodes", node.name), "redundancy"), 0, 0, text, HINT)


def list_standby_data_warnings(ensemble: Ensemble) -> list[Problem]:
    """Return `find_standby_data_warning` for all ensemble nodes."""
    return [
        warning for node in ensemble.nodes.values() if (warning := find_standby_data_warning(ensemble, node))
    ]
