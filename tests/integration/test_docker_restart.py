"""An engine that restarts: what it ended says so, and what it left alone runs on. With an engine of the test's own."""

import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.docker_rig import Rig, wait_for
from tests.support.own_engine import OwnEngine, run_own_engine
from tests.support.rotation import rotate
from workers.executors.base import Cause, ExecutionState

pytestmark = pytest.mark.xdist_group("own-engine")


# They end with a code of their own, its rest by three, when they are asked to.
TRAP = 'trap "exit $(({} % 3))" TERM; echo ready; sleep 600 & wait'
POLITE = {3: "service", 4: "service", 6: "task", 5: "task"}


@pytest.fixture
def engine(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[OwnEngine]:
    folder = Path(tempfile.mkdtemp(prefix="dms-engine-"))
    try:
        with run_own_engine(folder, live_restore=request.param == "live-restore") as made:
            monkeypatch.setenv("DOCKER_HOST", made.address)
            yield made
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest.mark.parametrize(
    ("engine", "how"),
    [
        ("ends its containers", signal.SIGTERM),
        pytest.param("ends its containers", signal.SIGKILL, marks=pytest.mark.soak),
        pytest.param("live-restore", signal.SIGTERM, marks=pytest.mark.soak),
    ],
    indirect=["engine"],
)
def test_engine_restart_is_reported_as_its_own_exit_cause(
    engine: OwnEngine, how: signal.Signals, tmp_path: Path
) -> None:
    rig = Rig(tmp_path)
    service = rig.start("sleep", "600")
    polite = {code: rig.start("sh", "-c", TRAP.format(code), type=kind) for code, kind in POLITE.items()}
    wait_for(lambda: all(rig.text(name) for name in polite.values()), "all traps")
    failed, _ = rig.run("sh", "-c", "kill -9 $$; sleep 1")
    assert failed.cause is not Cause.ENGINE_RESTARTED
    before = rig.docker.inspect(service)
    engine.end(how)
    engine.start()
    if engine.live_restore:
        assert rig.docker.inspect(service) == before
        rig.docker.kill(service, Cause.UNHEALTHY, "asked in vain")
        assert rig.ended(service).cause is Cause.UNHEALTHY
    else:
        ended = wait_for(lambda: _exited(rig, service), "the end that came with the engine")
        assert ended is Cause.ENGINE_RESTARTED, rig.docker.inspect(service)
        found = {code: rig.ended(name) for code, name in polite.items()}
        if how is signal.SIGTERM:
            assert {code: end.exit_code for code, end in found.items()} == {code: code % 3 for code in POLITE}
        assert {end.cause for end in found.values()} == {Cause.ENGINE_RESTARTED}
        later, _ = rig.run("sh", "-c", "kill -9 $$; sleep 1")
        assert later.cause is not Cause.ENGINE_RESTARTED


@pytest.mark.parametrize(
    "engine", rotate(["ends its containers", "live-restore"], 1, others=pytest.mark.soak), indirect=True
)
def test_runtime_leftovers_of_a_killed_start_do_not_block_the_next_start(
    engine: OwnEngine, tmp_path: Path
) -> None:
    rig = Rig(tmp_path)
    bundles = engine.folder / "exec/containerd/daemon/io.containerd.runtime.v2.task/moby"
    bundles.mkdir(parents=True, exist_ok=True)
    left: list[Path] = []

    def leave() -> bool:
        """Between creation and start, as an engine that is killed in between leaves it."""
        if not left:
            (made,) = rig.docker._engine.client().containers(all=True)
            left.append(bundles / str(made["Id"]))
            left[0].mkdir()
        return False

    execution = rig.start("sleep", "600", cancelled=leave)
    assert left
    assert left[0].exists()
    assert rig.docker.inspect(execution).state is ExecutionState.RUNNING
    assert len(rig.docker._engine.client().containers(all=True)) == 1
    left[0].rmdir()


def _exited(rig: Rig, execution_id: str) -> Cause | None:
    found = rig.docker.inspect(execution_id)
    return found.cause if found.state is ExecutionState.EXITED else None
