"""An engine that restarts: what it ended says so, and what it left alone runs on. With an engine of the test's own."""

import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.docker_rig import Rig, wait_for
from tests.support.own_engine import OwnEngine, run_own_engine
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


def _exited(rig: Rig, execution_id: str) -> Cause | None:
    found = rig.docker.inspect(execution_id)
    return found.cause if found.state is ExecutionState.EXITED else None
