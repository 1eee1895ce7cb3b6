"""The same `run` again on a real site: it continues an unfinished job with today's code and its results."""

from pathlib import Path

import pytest

from dmsweb.client import Client, Refusal
from tests.support.require import require
from tests.support.site import Site
from workers.images.base import REFERENCE


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require("docker")
    monkeypatch.chdir(tmp_path)
    Path(".dmsignore").write_text("out\n")


def write_script(label: str, ending: str) -> None:
    step = f'mkdir -p out; echo x >> out/steps; echo "{label} at $(wc -l < out/steps)"'
    Path("train.sh").write_text(f"{step}; {ending}\n")


def run_script(
    site: Site, *options: str, name: str = "again", stdin: str | None = None
) -> tuple[int, str, str]:
    words = ("--name", name, "--upload", ".", "--results", "out", *options, REFERENCE, "sh", "train.sh")
    done = site.cli("run", *words, check=False, stdin=stdin)
    return done.returncode, done.stdout, done.stderr


def test_run_continues_a_failed_job_until_it_has_finished(site: Site) -> None:
    write_script("buggy", "exit 1")
    assert run_script(site)[:2] == (1, "buggy at 1\n")
    code, output, messages = run_script(site)
    assert (code, output) == (1, "buggy at 2\n") and "continuing again" in messages

    # The refusal is reported, and not the end of the last attempt.
    code, output, messages = run_script(site, "--cpu", "900")
    assert (code, output) == (125, "") and "900" in messages

    write_script("fixed", "cat")
    assert run_script(site, stdin="input\n")[:2] == (0, "fixed at 3\ninput\n")
    assert Path("out/steps").read_text() == "x\n" * 3
    assert run_script(site)[:2] == (0, "fixed at 1\n")


def test_resized_job_continues_with_its_results_and_the_new_limit(site: Site) -> None:
    limit = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    write_script("hungry", f"[ $({limit}) -gt 100000000 ]")
    assert run_script(site, "--ram", "64MiB", name="resized")[:2] == (1, "hungry at 1\n")

    site.cli("deployments", "resize", "resized", "--ram", "128MiB")

    assert site.cli("deployments", "wait", "resized").stdout == "0\n"
    assert "hungry at 2" in site.cli("logs", "resized").stdout


@pytest.mark.ci
def test_python_api_starts_no_twin_and_continues_a_stopped_job(site: Site) -> None:
    with Client(site.url, site.token) as client:

        def submit(*, resume: bool = True):
            return client.run(REFERENCE, "sh train.sh", name="api", upload=".", results="out", resume=resume)

        write_script("slow", "exec sleep 600")
        first = submit()
        assert next(first.logs(follow=True)) == "slow at 1"
        with pytest.raises(Refusal, match="has not ended") as refusal:
            submit()
        assert refusal.value.code == "job_running"

        first.stop(wait=False)
        write_script("buggy", "exit 1")
        continued = submit()
        assert (continued, list(continued.logs(follow=True))) == (first, ["buggy at 2"])

        second = submit(resume=False)
        assert second != first and list(second.logs(follow=True)) == ["buggy at 1"]
        assert first.download("out")[0].joinpath("steps").read_text() == "x\nx\n"
