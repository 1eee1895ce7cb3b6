"""`array`: the arrays that `run --array` and `deploy --array` have made."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TaskState
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.array.following import Follower, default_folder
from dmsweb.cli.array.reading import LIST, arrays_table, info, progress_of, tasks_of, tasks_table
from dmsweb.cli.common import answers
from dmsweb.cli.common.command_line import invoke
from dmsweb.cli.common.gpu_option import GpuShorthand
from dmsweb.cli.common.options import Finite, Seconds, Size
from dmsweb.cli.common.output import EXIT_DONE, EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import says

# Each deployment of a task leaves a tombstone, and there may be 100,000.
DELETE_S = 600.0

array = verbs("array", help=f"Follow and control arrays of tasks; {DMS} run --array makes one.")
named = click.argument("name", metavar="ARRAY")
into = click.option(
    "--into",
    type=click.Path(file_okay=False, path_type=Path),
    default=None,
    help="Bring the log and the results of each task into a folder below this one.",
)


@verb("list", help="List arrays with their progress, the newest first.", group=array)
def listing(session: Session) -> None:
    """Invoke /dms/node/deployment/list/arrays."""
    answer = session.whole(LIST, "Arrays")
    empty = f"no arrays; {DMS} run --array 0-9 IMAGE makes one"
    session.show(answer, lambda out: out.listing(arrays_table(answer["Arrays"]), empty=empty))


@verb("show", help="Show the progress of an array, and its tasks.", group=array)
@named
@click.option(
    "--state",
    "states",
    type=click.Choice([state.value for state in TaskState]),
    multiple=True,
    help="Only the tasks in this state. May be repeated.",
)
@click.option("--first", type=click.IntRange(0), default=0, metavar="INDEX", help="Begin at this index.")
@click.option(
    "--limit", type=click.IntRange(0), default=50, show_default=True, help="Number of tasks to show."
)
def show(session: Session, name: str, states: tuple[str, ...], first: int, limit: int) -> None:
    """Invoke /dms/node/deployment/info/array."""
    answer = info(session, name, Limit=0)
    found = answer["Array"]
    tasks = list(islice(tasks_of(session, found["ID"], states, first), limit + 1))

    def people(out: Output) -> None:
        out.listing(arrays_table([found]))
        if tasks[:limit]:
            out.line()
            out.listing(tasks_table(tasks[:limit]))
        if tasks[limit:]:
            out.line(f"there are more; --first {tasks[limit]['Index']} goes on")

    session.show(answer | {"Tasks": tasks[:limit]}, people)


@verb("logs", help="Print the log of one task.", group=array)
@named
@click.argument("index", type=click.IntRange(0))
@click.option("--follow", "-f", is_flag=True, help="Keep printing until the task ends.")
def logs(session: Session, name: str, index: int, follow: bool) -> None:
    """Print the log of the last try."""
    answer = info(session, name, First=index, Limit=1)
    task = next((one for one in answer["Tasks"] if one["Index"] == index), None)
    if task is None or not task["Deployment"]:
        fault = f"task {index} has not run: it is {task['State']}" if task else f"there is no task {index}"
        raise Refusal(
            "not_found", fault, hint=f"{DMS} array show {answer['Array']['ID'][:8]} lists the tasks"
        )
    invoke("logs", [task["Deployment"], *["--follow"] * follow])


@verb("wait", help="Wait for the end of an array. Exit with 0 if every task is done.", group=array)
@named
@into
@click.option("--timeout", type=Seconds(0), default=None, help="Seconds to wait; then exit code 3.")
def wait(session: Session, name: str, into: Path | None, timeout: float | None) -> None:
    """Follow the array. Ctrl-C leaves it running."""
    session.exit(Follower(session, name, into).to_the_end(timeout))


@verb(
    "fetch",
    help="Bring the logs and results of the ended tasks into a folder each; default: below array-ID. What is there "
    "already is not fetched again.",
    group=array,
)
@named
@into
def fetch(session: Session, name: str, into: Path | None) -> None:
    """Bring what has ended, without waiting."""
    found = info(session, name, Limit=0)["Array"]
    follower = Follower(session, found["ID"], into or default_folder(found))
    session.exit(EXIT_DONE if follower.tell(follower.look()) else EXIT_FAILED)


@verb(
    "retry",
    help="Run the failed and cancelled tasks again. With --into or --wait, wait for the end.",
    group=array,
)
@named
@into
@click.option("--wait", "waits", is_flag=True, help="Wait for the end of the array.")
@click.option("--cpu", "Cores", type=Finite(), help="Another number of cores for each task.")
@click.option("--ram", "RAMBytes", type=Size(), help="Another size of memory; a bare number is GiB.")
@click.option("--disk", "DiskBytes", type=Size(), help="Another size of disk; a bare number is GiB.")
@click.option("--gpu", type=GpuShorthand(), help="Another number or kind of GPUs: 2, 24GB, A100:2.")
@click.option(
    "--max-runtime", "MaxRuntimeSeconds", type=Seconds(), help="Another time for which a task may run."
)
@agreed
def retry(
    session: Session,
    name: str,
    into: Path | None,
    waits: bool,
    yes: bool,
    gpu: str | None,
    **size: float | None,
) -> None:
    gpus = int(gpu) if gpu and len(gpu) <= 2 and gpu.isdigit() else gpu  # earlier releases take only a number
    asked = {field: value for field, value in {**size, "GPUs": gpus}.items() if value is not None}
    answer = call_agreed(session, "/dms/node/deployment/array/retry", {"ID": name, **asked}, yes=yes)
    found = answer["Array"]
    said = f"{found['Name']}: {answer['Again']:,} to run again; {progress_of(found)}"
    if asked:
        said += "; the tasks that wait have the new size or time"
    if not (waits or into):
        session.show(answer, said)
        return
    session.output.log(said)
    session.exit(Follower(session, found["ID"], into).to_the_end(None))


@verb(
    "cancel", help="Cancel the tasks that wait, and stop those that run. Logs and results stay.", group=array
)
@named
@says("/dms/node/deployment/array/cancel", ID="name")
def cancel(answer: answers.ArrayResponse) -> str:
    return f"{answer['Array']['Name']} is being cancelled: {progress_of(answer['Array'])}"


@verb("delete", help="Delete an ended array with the logs and results that the site keeps.", group=array)
@named
def delete(session: Session, name: str) -> None:
    answer = session.call("/dms/node/deployment/array/delete", {"ID": name}, timeout_s=DELETE_S)
    session.show(answer, f"{answer['Array']['Name']} is deleted")
