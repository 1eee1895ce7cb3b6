"""Reads the instances of a deployment, finds them by name, and names its state and machines."""

from collections.abc import Iterable, Sequence

from capabilities.rules.refusal import Refusal
from deployments.rules.progress import ProgressKind
from dmsweb.client import answers
from dmsweb.client.errors import InvalidArgument
from dmsweb.client.session import SiteSession
from node.pages.rules.states import get_deployment_state_label

UNENDED = frozenset({"pending", "running", "standby"})


def format_full_name(row: answers.Allocation) -> str:
    """Return `node.allocation`."""
    return f"{row['ensemble_node']}.{row['name']}"


def build_log_path(row: answers.Allocation) -> str:
    """Return the address of an instance's log."""
    return f"/allocations/{row.get('instance') or row['id']}/logs/"


def fetch_instances(
    session: SiteSession, deployment_id: str, *, replaced: bool = False
) -> list[answers.Allocation]:
    """Return the instances that serve, in the order of `depends_on`; with `replaced` the others, too."""
    more = {"replaced": True} if replaced else {}
    return session.pages("/allocations/", deployment=deployment_id, ordering="level,name", **more)


def describe_blocked_instance(instances: Iterable[answers.Allocation]) -> str:
    """Return the first obstacle that more time alone may not remove, such as a full disk; empty if there is none."""
    blocked = (row for row in instances if row.get("progress_kind") == ProgressKind.BLOCKED)
    return next((f"{row['name']} {row['progress']}" for row in blocked), "")


def matches_instance_name(row: answers.Allocation, name: str) -> bool:
    """Return whether a name means an instance: its allocation, the service of which that is a copy, or `NAME~ROUND`."""
    name, _, round_number = name.partition("~")
    if round_number and not row.get("instance", "").endswith(f"~{round_number}"):
        return False
    return name in (row["name"], format_full_name(row), row["id"], row.get("copy_of"))


def filter_instances_by_name(
    rows: Sequence[answers.Allocation], names: Sequence[str]
) -> list[answers.Allocation]:
    """Return the instances that the names mean, all without any. Raises Refusal for a name that means none."""
    for name in names:
        if not any(matches_instance_name(row, name) for row in rows):
            valid_names = (
                ", ".join(dict.fromkeys(map(format_full_name, rows))) or "none: the deployment was not placed"
            )
            raise Refusal(
                "not_found", f"allocation {name} not found", status=404, hint=f"one of: {valid_names}"
            )
    return [row for row in rows if not names or any(matches_instance_name(row, name) for name in names)]


def format_deployment_state(deployment: answers.Deployment) -> str:
    """Return the word for the state of a deployment."""
    waits = bool(
        deployment.get("queue_place") or deployment.get("awaits") or deployment.get("waits_for_machine")
    )
    return get_deployment_state_label(
        deployment["status"],
        deployment.get("outcome") or "",
        queued=waits,
        asleep=bool(deployment.get("asleep_at")),
        reason_code=deployment.get("reason_code"),
    )


def format_machine_name(allocation: answers.Machine) -> str:
    """Return the node of an allocation, with its site if that is another one and has a different name."""
    node, site = allocation["node"], allocation["site_name"]
    return node if site in ("", node) else f"{node} of {site}"


def choose_instance(rows: Sequence[answers.Allocation], name: str) -> answers.Allocation | None:
    """Return the instance with this name, or the only one; None if nothing is placed. Raises Refusal."""
    if not rows:
        return None
    matching = [row for row in rows if row["name"] == name] or filter_instances_by_name(
        rows, [name] if name else []
    )
    if len(matching) > 1:
        names = [row["name"] for row in matching]
        choices = names if len(set(names)) == len(names) else map(format_full_name, matching)
        raise InvalidArgument(f"name one service: {', '.join(choices)}")
    return matching[0]
