"""`run`: runs one command as a deployment without a file, prints its log and exits with its exit code."""

from __future__ import annotations

import base64
import json
import os
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.parse import parse
from deployments.formats.ignore import Ignored
from dmsweb.cli.accounts.price import agreed, call_agreed, consent
from dmsweb.cli.common.options import Finite, Seconds
from dmsweb.cli.common.output import EXIT_TIMED_OUT, reason_line
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.follower import Follower
from dmsweb.cli.deployment.show import tell_public
from dmsweb.cli.deployment.single import Single, Unclear, variables
from dmsweb.cli.deployment.waiting import TERMINAL, rest
from dmsweb.cli.files.ignore import files_of, warn_of_private
from dmsweb.cli.files.repository import Folder, fetch
from dmsweb.cli.files.results import Results, Wanted
from dmsweb.cli.files.stdin import Feeder, comes, has_input
from dmsweb.cli.files.upload import upload

EXIT_OURS = 125  # dms failed, not the command; `exec` uses the same code
EXIT_INTERRUPTED = 130
CPU, RAM, DISK = 0.5, "256MiB", "512MiB"
ROOM_BYTES = 512 << 20  # the same, beside an uploaded folder


@verb(
    "run",
    help="Run one command, show its log and return its exit code: run IMAGE -- CMD..., or without Docker "
    "run --executor process -- CMD...",
)
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="[IMAGE] [-- CMD...]")
@click.option("--cpu", type=Finite(), default=CPU, show_default=True, help="Number of cores.")
@click.option("--ram", default=RAM, show_default=True, help="Memory; a bare number is GiB.")
@click.option(
    "--disk",
    default="",
    help=f"Disk; a bare number is GiB. Default: {DISK}, and room for the uploaded folder.",
)
@click.option("--gpu", "gpus", type=click.IntRange(0, 64), default=0, help="Number of GPUs.")
@click.option("--name", default="", help="Name of the deployment; default: the command.")
@click.option(
    "--env",
    "-e",
    "environment",
    multiple=True,
    metavar="K[=V]",
    help="Set a variable; without =V, to its value here. May be repeated.",
)
@click.option(
    "--env-file",
    "env_files",
    multiple=True,
    metavar="FILE",
    help="Set the variables in this file, which is written as for compose. May be repeated.",
)
@click.option(
    "--port",
    "-p",
    "ports",
    multiple=True,
    metavar="[PUB:]PRIV[/udp]",
    help="Publish a port; without PUB, the node chooses a free one. May be repeated.",
)
@click.option(
    "--volume",
    "-v",
    "volumes",
    multiple=True,
    metavar="NAME:/path[:ro]",
    help="Mount a volume; ro: read-only. May be repeated.",
)
@click.option(
    "--upload",
    "folder",
    type=Folder(),
    default=None,
    help="Run the command in a copy of this folder. What its .dmsignore or .dockerignore names stays behind. The "
    "address of a Git repository, such as https://HOST/PATH.git#BRANCH, works, too.",
)
@click.option(
    "--results",
    multiple=True,
    metavar="PATH[:HERE]",
    help="Bring this file or folder back when the command has ended, also after a failure. May be repeated.",
)
@click.option(
    "--executor",
    type=click.Choice(["docker", "process"]),
    default="docker",
    show_default=True,
    help="Run in a container, or in a sandboxed process.",
)
@click.option(
    "--pull",
    type=click.Choice(["missing", "always", "never"]),
    default=None,
    help="When to pull the image; default: missing, which means only if the node does not have it.",
)
@click.option(
    "--rm/--keep",
    "remove",
    default=False,
    help="Delete the deployment and its log at the end, unless output or results could not come back; default: keep.",
)
@click.option("--detach", "-d", is_flag=True, help="Print the id and return; the command keeps running.")
@click.option("--queue", is_flag=True, help="If no node has room now, wait for free resources.")
@click.option(
    "--deadline",
    "-t",
    type=Seconds(),
    default=None,
    help="Seconds within which it must run, else it fails; default: 600.",
)
@click.option(
    "--timeout", type=Seconds(0), default=None, help="Seconds after which it is shut down, with exit code 3."
)
@agreed
def run(
    session: Session,
    words: tuple[str, ...],
    executor: str,
    remove: bool,
    detach: bool,
    timeout: float | None,
    pull: str | None,
    queue: bool,
    deadline: float | None,
    environment: tuple[str, ...],
    env_files: tuple[str, ...],
    folder: Path | str | None,
    results: tuple[str, ...],
    disk: str,
    yes: bool,
    **options: Any,
) -> None:
    """Deploy a task, print its output and exit with its exit code."""
    if detach and (remove or timeout is not None):
        raise click.UsageError("--detach does not wait for the end, so it excludes --rm and --timeout")
    if folder is not None and executor != "docker":
        raise click.UsageError("--upload needs a container: a sandbox gets no files")
    wanted = [Wanted.parse(text) for text in results]
    image, command = _split(words, executor)
    fed = not detach and has_input()
    if fed and executor != "docker":
        fed = False
        if comes():
            session.output.log("standard input stays here: a sandbox gets none")
    try:
        single = Single(
            executor=executor,
            image=image,
            command=command,
            pull=pull or "",
            stdin=fed,
            environment=variables(environment, env_files, os.environ),
            results=[one.path for one in wanted],
            disk=disk or DISK,
            **options,
        )
        text = literal(single.ensemble())
    except Unclear as fault:
        raise click.UsageError(str(fault)) from None
    try:
        parse(text).required()
        yes = consent(session, text, yes=yes)
        back = Results(session, wanted) if wanted and not detach else None
        if folder is not None:
            digest, bytes_ = _brought(session, folder)
            size = disk or f"{bytes_ + ROOM_BYTES}B"
            text = literal(replace(single, folder=digest, disk=size).ensemble())
        payload: dict[str, Any] = {"Ensemble": text}
        if queue:
            payload["Queue"] = True
        if deadline is not None:
            payload["DeadlineSeconds"] = deadline
        accepted = call_agreed(session, "/dms/node/deployment/new", payload, yes=yes)
        tell_public(session, accepted)
        key = str(accepted["EnsembleID"])
        if detach:
            answer = {"id": key, "status": "Preparing", "exit_code": None, "log": ""}
            session.show(answer, lambda out: out.line(key))
            return
        feeder = Feeder(session, key) if fed else None
        code = Watch(session, key, timeout, feeder, back).to_the_end(remove)
    except Refusal as refusal:
        if session.json:
            session.output.json(refusal.problem())
        session.output.problem(refusal.problem())
        code = EXIT_OURS
    session.exit(code)


def _brought(session: Session, folder: Path | str) -> tuple[str, int]:
    """Upload a folder, or let the site fetch a repository; return the digest and the size of the files."""
    if isinstance(folder, str):
        fetched = fetch(session, folder)
        return fetched.digest, fetched.size
    ignored = Ignored.for_upload(files_of(folder))
    warn_of_private(session.output, folder, f"the folder {folder}", ignored)
    found = upload(session, folder, str(folder), ignored=ignored, dated=True)
    return found.digest, found.bundle.size


def _split(words: tuple[str, ...], executor: str) -> tuple[str, tuple[str, ...]]:
    if executor == "process":
        if not words:
            raise click.UsageError(f"the command is missing: {DMS} run --executor process -- CMD...")
        return "", words
    if not words:
        raise click.UsageError(
            f"the image is missing: {DMS} run IMAGE -- CMD..., or without Docker {DMS} run --executor process -- CMD..."
        )
    return words[0], words[1:]


def literal(ensemble: dict[str, Any]) -> str:
    """Return the ensemble as JSON with `${..}` escaped: the shell has expanded the variables already.

    `${secret:NAME}` stays, because the site has the value.
    """
    return json.dumps(ensemble).replace("${", "$${").replace("$${secret:", "${secret:")


class Watch:
    """Follows one run to its end. Ctrl-C shuts the run down; a second Ctrl-C stops following it."""

    def __init__(
        self,
        session: Session,
        key: str,
        timeout_s: float | None,
        feeder: Feeder | None = None,
        results: Results | None = None,
    ) -> None:
        self.results = results
        self.feeder = feeder
        self.session = session
        self.key = key
        self.began = time.monotonic()
        self.limit = None if timeout_s is None else time.monotonic() + timeout_s
        self.timeout_s = timeout_s
        self.followers: list[Follower] = []
        self.interrupts = 0
        self.timed_out = False
        self.said: set[str] = set()

    def to_the_end(self, remove: bool) -> int:
        """Follow the deployment until it has ended, and return the exit code."""
        while True:
            try:
                document = self._look()
                if document["status"] in TERMINAL:
                    break
                if self.limit is not None and time.monotonic() > self.limit and not self.timed_out:
                    self.timed_out = True
                    self.session.output.log(f"not finished after {self.timeout_s:g} s: shutting it down")
                    self._shut_down()
                rest(self.began)
                if self.session.interrupted:
                    raise KeyboardInterrupt
            except KeyboardInterrupt:
                self.session.interrupted = False
                self.interrupts += 1
                if self.interrupts > 1:
                    self.session.output.log(
                        f"no longer waiting for the end; {DMS} show {self.key[:8]} shows the deployment"
                    )
                    return EXIT_INTERRUPTED
                self.session.output.log("shutting it down; press Ctrl-C again to return without waiting")
                self._shut_down()
        return self._ended(document, remove)

    def _look(self) -> dict[str, Any]:
        document = self.session.get(f"/deployments/{self.key}/")
        if not self.followers:
            found = self.session.pages("/allocations/", deployment=self.key)
            if found:
                lock = threading.Lock()
                self.followers = [
                    Follower(self.session, found[0]["id"], stream, lock) for stream in ("stdout", "stderr")
                ]
                for follower in self.followers:
                    follower.start()
                if self.feeder is not None:
                    self.feeder.start()
        elif document["status"] == "Running" and "ports" not in self.said:
            self._say_ports()
        return document

    def _say_ports(self) -> None:
        self.said.add("ports")
        for item in self.session.pages("/allocations/", deployment=self.key):
            for port in item["ports"]:
                self.session.output.log(
                    f"port {port['public']} leads to {port['private']}/{port['protocol']}"
                )

    def _shut_down(self) -> None:
        try:
            self.session.call("/dms/node/deployment/shutdown", {"ID": self.key})
        except Refusal as refusal:
            # The deployment may have ended by itself at this moment; the next poll shows that.
            self.session.output.log(refusal.detail)

    def _ended(self, document: dict[str, Any], remove: bool) -> int:
        if self.feeder is not None:
            self.feeder.finish()
        for follower in self.followers:
            follower.finish()
        found = self.session.pages("/allocations/", deployment=self.key)
        exit_code = found[0]["exit_code"] if found else None
        code = self._code(document, exit_code)
        reasons = document["reasons"] if exit_code is None and document["status"] == "Failed" else []
        answer = {
            "id": self.key,
            "status": document["status"],
            "reason": document["reason"],
            "reasons": reasons,
            "exit_code": exit_code,
            "stdout": "",
            "stderr": "",
        }
        for follower in self.followers:
            written = b"".join(follower.chunks)
            try:
                answer[follower.stream] = written.decode()
            except UnicodeDecodeError:
                answer[follower.stream] = written.decode("utf-8", "replace")
                answer[f"{follower.stream}_base64"] = base64.b64encode(written).decode()
        answer["log"] = answer["stdout"] + answer["stderr"]
        if missing := list(dict.fromkeys(text for follower in self.followers for text in follower.missing)):
            answer["missing"] = missing
            code = code or EXIT_OURS
        if self.feeder is not None and self.feeder.problem is not None:
            code = code or EXIT_OURS
            self.session.output.problem(
                {"detail": f"the command did not get all of its standard input: {self.feeder.problem.detail}"}
            )
        if found and self.results and not self.results.bring(self.key, found[0]["id"]):
            code = code or EXIT_OURS
        self.session.show(answer, lambda out: None)
        for text in missing:
            self.session.output.problem({"detail": f"a part of the output is missing: {text}"})
        if document["status"] == "Failed" and (exit_code is None or found[0]["reason"] != "exit_code"):
            self.session.output.problem({"detail": document["reason"] or "failed"})
            for line in dict.fromkeys(reason_line(reason) for reason in reasons):
                self.session.output.log(f"  - {line}")
        if remove:
            self._remove(has_output=not missing)
        return code

    def _code(self, document: dict[str, Any], exit_code: int | None) -> int:
        if self.timed_out:
            return EXIT_TIMED_OUT
        if self.interrupts:
            return EXIT_INTERRUPTED
        if exit_code is not None:
            # An executor may report a signal as a negative number.
            return exit_code if 0 <= exit_code <= 255 else 128 + abs(exit_code) % 128
        return 0 if document["status"] == "Completed" else EXIT_OURS

    def _remove(self, *, has_output: bool) -> None:
        if not has_output or (self.results is not None and not self.results.settled()):
            said = (
                f"the deployment stays, because not all has come back: {DMS} delete {self.key[:8]} deletes it"
            )
            self.session.output.log(said)
            return
        try:
            self.session.call("/dms/node/deployment/delete", {"ID": self.key})
        except Refusal as refusal:
            self.session.output.log(f"the deployment was not deleted: {refusal.detail}")
