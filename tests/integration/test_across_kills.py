"""Kill matrix over real sites: whoever dies, in whatever phase, the right end follows; nothing runs twice or is left.

A history is checked after each case: every container start and end, from the engines themselves, and that a call whose
caller was told that it was taken has had its effect.
"""

import json
import os
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from dmsweb.testbed import site as machines
from dmsweb.testbed.state import require_running_testbed
from tests.support.history import find_overlapping_runs, list_runs
from tests.support.multisite.deployments import (
    deploy,
    get_held_resources,
    get_peer_id,
    get_status,
    shut_down,
    write_ensemble,
)
from tests.support.multisite.phases import (
    PHASES,
    make_pinned_ensemble,
    read_newest_deployment,
    wait_for_phase,
)
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed
from workers.executors.base import LABEL

WHO = ("orchestrator", "provider", "both", "link")
# Those that differ most from each other; DMS_KILLS=all makes every one of them.
CHOSEN = [
    ("orchestrator", "Preparing"),
    ("provider", "Committing"),
    ("both", "Provisioning"),
    ("orchestrator", "Running"),
    ("link", "Running"),
    ("link", "ShuttingDown"),
]
if os.environ.get("DMS_KILLS") == "all":
    CASES = [(who, phase) for phase in PHASES for who in WHO]
else:
    CASES = rotate(CHOSEN, 1, others=pytest.mark.soak)
Answer = subprocess.CompletedProcess[str]
ENDS = {"Running", "Failed", "Completed"}


def killing(bed: Bed, who: str) -> Callable[[], None]:
    """Return what does the harm, prepared so far that it takes no time."""
    plans = {plan.name: plan for plan in require_running_testbed(bed.folder).plan.sites}
    if who == "link":
        return lambda: None if bed.cli("partition", "site1|site2,site3") else None
    dying = {"orchestrator": ["site1"], "provider": ["site2"], "both": ["site1", "site2"]}[who]

    def harm() -> None:
        for name in dying:
            machines.kill(plans[name])

    return harm


@pytest.mark.parametrize(("who", "phase"), CASES)
def test_killing_any_party_in_any_phase_runs_nothing_twice(
    idle: Bed, tmp_path: Path, who: str, phase: str
) -> None:
    one, two, _ = idle.sites
    provider = get_peer_id(two)
    before = [get_held_resources(site) for site in idle.sites]
    began = time.time()
    file = write_ensemble(tmp_path, make_pinned_ensemble(provider))
    harm = killing(idle, who)
    if phase in {"Preparing", "Committing"}:
        idle.cli("slow", "site1-site2", "100")
    known, answers = (read_newest_deployment(one) or ("", ""))[0], list[Answer]()
    call: tuple[str, ...] = ("deploy", "-f", file, "--json")
    if phase == "ShuttingDown":
        known = ""
        key = deploy(one, file)["id"]
        call = ("stop", key, "--json")
    asking = threading.Thread(target=lambda: answers.append(one.cli(*call, check=False)), daemon=True)
    asking.start()
    key, _ = wait_for_phase(one, phase, known)
    harm()
    asking.join(60)
    time.sleep(1.0)  # long enough away to be missed
    idle.mend()
    wanted = {"Completed"} if phase == "ShuttingDown" else ENDS
    # Where whoever bids is there all the time, a restart of whoever asks must not cost the deployment.
    if phase == "Running" or (who, phase) == ("orchestrator", "Preparing"):
        wanted = {"Running"}
    wait_for(lambda: get_status(one, key) in wanted, what=f"one of {wanted}", timeout_s=90)
    for answer in answers:
        if answer.returncode == 0 and phase != "ShuttingDown":
            assert json.loads(answer.stdout)["id"] == key, "what was acknowledged is there"
    if get_status(one, key) == "Running":
        wait_for(lambda: len(get_held_resources(two)[1]) == 1, what="its container", timeout_s=30)
        shut_down(one, key)
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=90,
    )
    until = time.time()
    runs = [
        run
        for site in idle.sites
        for run in list_runs(site.docker, began, until, f"{LABEL}.allocation")
        if run.allocation.startswith(key)
    ]
    assert find_overlapping_runs(runs) == []
    assert all(run.until for run in runs), "something runs still"
