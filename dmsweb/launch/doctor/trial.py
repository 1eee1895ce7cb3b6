"""The checks that start real containers. They load the executor and take seconds, so only `doctor` imports them."""

from collections.abc import Sequence

from dmsweb.home import Home
from dmsweb.launch.check_result import CheckResult
from node.machines.rules.gpu_state import GpuState, GpuStatus, find_gpu_states
from node.machines.rules.gpus import NVIDIA, Gpu
from node.pages.rules.states import get_state_label
from workers.docker.engine import Engine
from workers.docker.nvidia import list_device_ids
from workers.docker.self_test import VOLUME, TrialError, find_gpu_problem, run_trial_container
from workers.probes.cuda_health import run_test_computation
from workers.probes.gpu import list_gpu_uses

NAME = "container"
CARD_COST = "work cannot use this card"
CARD_HINT = (
    "restart the machine, and see whether the vendor's own tools work. "
    "The node checks a faulty card again by itself"
)


def check_container(home: Home) -> CheckResult | None:
    """Check that a guest's container starts and can use a volume. None without an engine."""
    engine = Engine()
    if not engine.check_availability().available:
        return None
    try:
        run_trial_container(
            home.root, f"echo ok > {VOLUME}/file; cat {VOLUME}/file" if engine.is_local else "true"
        )
    except TrialError as error:
        hint = f"fix the other findings first; the engine must allow no-new-privileges and mounts below {home.root}"
        return CheckResult(
            NAME, False, str(error), "containers of guests, or those with volumes, will fail", hint
        )
    volume = "wrote to a volume" if engine.is_local else "no volume, as the engine is remote"
    return CheckResult(NAME, True, f"ran with a guest's restrictions and {volume}")


def check_cards(home: Home, states: Sequence[GpuState] | None, *, compute: bool) -> list[CheckResult]:
    """Check each dedicated GPU. `states` are those of the running site, which knows what work holds."""
    if states is None:
        uses = list_gpu_uses()
        states = find_gpu_states((use.gpu for use in uses), uses)
    return [_check_card(home, state, compute=compute) for state in states if not state.gpu.traits.integrated]


def _check_card(home: Home, state: GpuState, *, compute: bool) -> CheckResult:
    gpu = state.gpu
    findings = [gpu.kind, gpu.traits.summary, get_state_label(state.status).lower(), state.reason]
    problem = ""
    if state.status is GpuStatus.FREE:
        try:
            problem = find_gpu_problem(home.root, gpu)
            findings.append(problem or "a container got it")
        except TrialError:
            findings.append("not tried, as no container runs")
        if compute and not problem and gpu.vendor == NVIDIA:
            problem = _run_test_computation(gpu)
            findings.append(problem or "it computes correctly")
    name, detail = f"gpu_{gpu.index}", "; ".join(filter(None, findings))
    if problem or state.status is GpuStatus.FAULTY:
        return CheckResult(name, False, detail, CARD_COST, CARD_HINT)
    return CheckResult(name, True, detail)


def _run_test_computation(gpu: Gpu) -> str:
    """Return why a small computation fails; empty if it works."""
    (device,) = list_device_ids([gpu.document()])
    failure = run_test_computation(device)
    return f"a computation failed: {failure.reason}" if failure else ""
