"""The README's story: a laptop joins with a link, and trains on a friend's PC. The card is simulated."""

import os
import shutil
from dataclasses import replace

import pytest

from tests.support.connections import list_tracebacks
from tests.support.gpus.machines import GAME, RTX_3070_WITH_SCREEN
from tests.support.guide import list_stale_lines
from tests.support.homes import TIMEOUT_S, Homes
from tests.support.live.training import (
    EXAMPLE,
    Training,
    copy_image,
    install_card,
    read_readme_command,
    read_readme_output,
    start_undisturbed_run,
)
from tests.support.services import wait_for

pytestmark = pytest.mark.timeout(1200)
TRAINING_S = 400


@pytest.mark.parametrize(
    "kind", ["nat", *(pytest.param(kind, marks=pytest.mark.soak) for kind in ("symmetric", "no-udp"))]
)
def test_training_survives_a_game_a_reboot_a_suspend_and_a_new_address(kind, start_homes, tmp_path):
    project = shutil.copytree(EXAMPLE, tmp_path / "training", ignore=shutil.ignore_patterns("out"))
    with start_homes(f"{kind},{kind}") as (laptop, homes):
        (pc,) = homes.lenders
        copy_image(pc)
        card = install_card(pc, tmp_path / "gpus")
        laptop.join(pc.site.json("machines", "invite", "--pool", "--connect", "anywhere")["Link"])

        with laptop.open_terminal(project, "dms", *read_readme_command()) as terminal:
            terminal.wait_for_output("accuracy", TRAINING_S)
            seen_from_pc = Homes(pc, (pc,))
            job_id = seen_from_pc.wait_for_job()
            training = Training(seen_from_pc, job_id, seen_from_pc.wait_for_attempt(job_id))

            with training.expect_resume():
                pc.shut_down()
                terminal.wait_for_output(f"waiting for {pc.name}, which is off")
                assert "it was last seen on" in laptop.run("dms", "ps", exit_code=1).stderr
                assert "--  connection" in laptop.run("dms", "doctor", exit_code=1).stdout
                pc.boot()
            terminal.wait_for_output(training.attempt.read_output().splitlines()[0])

            with laptop.suspend(terminal):
                with training.expect_resume():
                    card.change_card(0, processes=(replace(GAME, pid=os.getpid()),))
                    training.attempt.wait_until_ended()
                    card.change_card(0, processes=RTX_3070_WITH_SCREEN.processes)
                pc.bed.cli("readdress", homes.laptop.name)
                wait_for(
                    lambda: "no site is connected" in pc.site.cli("machines", "connection").stdout,
                    what="the end of the laptop's connection",
                    timeout_s=TIMEOUT_S,
                )

            (undisturbed := tmp_path / "undisturbed").mkdir()
            with start_undisturbed_run(undisturbed):
                training.attempt.let_finish()
                assert terminal.process.wait(TRAINING_S) == 0, terminal.screen.read_text()
            screen = terminal.screen.read_text()
        print(screen)

        assert list_stale_lines(read_readme_output("interrupted"), screen) == []
        assert screen.count("starting at step") == 3
        for name in ("out/model.pt", "out/metrics.csv"):
            assert (project / name).read_bytes() == (undisturbed / name).read_bytes()
        assert list_tracebacks(pc.site) == []
