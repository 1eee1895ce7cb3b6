"""Runs an allocation's `pre_stop` hooks. The allocation is stopped even if they fail."""

from django.utils import timezone

from deployments.ensemble.workload.hooks import PRE_STOP_MIN_S
from deployments.models import Allocation
from deployments.remote.services.jobs import compute_stop_grace_s
from deployments.rules.events import FIELD_MAX
from deployments.secrets.services import load_secret_masks
from deployments.services.timeline import record_node_notice
from deployments.statements.service_notices import PreStopHooksFailed, PreStopHooksNotAllowed
from node.allowances.services import load_allowance_names
from workers.executors.base import Runtime
from workers.runner.action import RunningAction


def run_pre_stop_hooks(action: RunningAction, executor: Runtime, grace_s: float) -> None:
    """Run a running instance's hooks, and record a failure on the timeline.

    The hooks share the grace period, but get at least `PRE_STOP_MIN_S`. They are cancelled when the lease ends.
    """
    allocation = action.allocation
    spec = allocation.parsed_spec
    hooks = spec.workload.hooks_before_stop if spec.abilities.runs_hooks else []
    if not hooks or allocation.status != Allocation.Status.RUNNING:
        return
    within_s = max(grace_s, PRE_STOP_MIN_S)
    masks = load_secret_masks(allocation)
    needs_privilege = any(hook.privileged for hook in hooks)
    if needs_privilege and "privileged" not in load_allowance_names(allocation.node, allocation.owner):
        record_node_notice(allocation, PreStopHooksNotAllowed(allocation.attempt))
        return
    action.report_progress("runs its pre_stop hooks")
    failure = executor.run_pre_stop_hooks(
        allocation.execution_id,
        hooks,
        within_s=within_s,
        covers=masks,
        cancelled=lambda: compute_stop_grace_s(allocation, timezone.now(), within_s) < within_s,
    )
    if failure:
        error = masks.mask_text(failure)[:FIELD_MAX]
        record_node_notice(allocation, PreStopHooksFailed(allocation.attempt, error))
