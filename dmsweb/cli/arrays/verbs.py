"""`array`: the arrays that `run --array` and `deploy --array` have made."""

from itertools import islice
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.rules.states import TaskState
from dmsweb.cli.arrays.follower import ArrayFollower, get_default_array_folder
from dmsweb.cli.arrays.queries import LIST, build_arrays_table, build_tasks_table
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.command_line import invoke_command
from dmsweb.cli.common.gpu_option import GpuShorthand
from dmsweb.cli.common.options import FiniteNumber, Seconds, Size
from dmsweb.cli.common.output import EXIT_DONE, EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation
from dmsweb.client import answers
from dmsweb.client.arrays import DELETE_S, fetch_array_info, fetch_array_tasks, format_array_progress

array = create_command_group(
    "array", help=f"Follow and control arrays of tasks; {DMS} run --array makes one."
)
array_argument = click.argument("name", metavar="ARRAY")
into_option = click.option(
    "--into",
    type=click.Path(file_okay=False, path_type=Path),
    default=None,
    help="Bring the log and the results of each task into a folder below this one.",
)


@cli_command("list", help="List arrays with their progress, the newest first.", group=array)
def listing(session: Session) -> None:
    """Invoke /dms/node/deployment/list/arrays."""
    response = session.whole(LIST, "Arrays")
    empty = f"no arrays; {DMS} run --array 0-9 IMAGE makes one"
    session.show(response, lambda out: out.print_listing(build_arrays_table(response["Arrays"]), empty=empty))


@cli_command("show", help="Show the progress of an array, and its tasks.", group=array)
@array_argument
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
    response = fetch_array_info(session, name, Limit=0)
    array_view = response["Array"]
    tasks = list(islice(fetch_array_tasks(session, array_view["ID"], states, first), limit + 1))

    def render(out: Output) -> None:
        out.print_listing(build_arrays_table([array_view]))
        if tasks[:limit]:
            out.print_line()
            out.print_listing(build_tasks_table(tasks[:limit]))
        if tasks[limit:]:
            out.print_line(f"there are more; --first {tasks[limit]['Index']} goes on")

    session.show(response | {"Tasks": tasks[:limit]}, render)


@cli_command("logs", help="Print the log of one task.", group=array)
@array_argument
@click.argument("index", type=click.IntRange(0))
@click.option("--follow", "-f", is_flag=True, help="Keep printing until the task ends.")
def logs(session: Session, name: str, index: int, follow: bool) -> None:
    """Print the log of the last try."""
    response = fetch_array_info(session, name, First=index, Limit=1)
    task = next((candidate for candidate in response["Tasks"] if candidate["Index"] == index), None)
    if task is None or not task["Deployment"]:
        problem = f"task {index} has not run: it is {task['State']}" if task else f"there is no task {index}"
        raise Refusal(
            "not_found",
            problem,
            hint=f"{DMS} deployments array show {response['Array']['ID'][:8]} lists the tasks",
        )
    invoke_command("logs", [task["Deployment"], *["--follow"] * follow])


@cli_command("wait", help="Wait for the end of an array. Exit with 0 if every task is done.", group=array)
@array_argument
@into_option
@click.option("--timeout", type=Seconds(0), default=None, help="Seconds to wait; then exit code 3.")
def wait(session: Session, name: str, into: Path | None, timeout: float | None) -> None:
    """Follow the array. Ctrl-C leaves it running."""
    array_id = fetch_array_info(session, name, Limit=0)["Array"]["ID"]
    session.exit(ArrayFollower(session, array_id, into).wait_until_finished(timeout))


@cli_command(
    "fetch",
    help="Bring the logs and results of the ended tasks into a folder each; default: below array-ID. What is there "
    "already is not fetched again.",
    group=array,
)
@array_argument
@into_option
def fetch(session: Session, name: str, into: Path | None) -> None:
    """Bring what has ended, without waiting."""
    array_view = fetch_array_info(session, name, Limit=0)["Array"]
    follower = ArrayFollower(session, array_view["ID"], into or get_default_array_folder(array_view))
    session.exit(EXIT_DONE if follower.print_outcome(follower.poll()) else EXIT_FAILED)


@cli_command(
    "retry",
    help="Run the failed and cancelled tasks again. With --into or --wait, wait for the end.",
    group=array,
)
@array_argument
@into_option
@click.option("--wait", "waits", is_flag=True, help="Wait for the end of the array.")
@click.option("--cpu", "Cores", type=FiniteNumber(), help="New number of cores for each task.")
@click.option("--ram", "RAMBytes", type=Size(), help="New size of memory; a bare number is GiB.")
@click.option("--disk", "DiskBytes", type=Size(), help="New size of disk; a bare number is GiB.")
@click.option("--gpu", type=GpuShorthand(), help="New number or kind of GPUs: 2, 24GB, A100:2.")
@click.option("--max-runtime", "MaxRuntimeSeconds", type=Seconds(), help="New time limit for each task.")
@accept_price_option
def retry(
    session: Session,
    name: str,
    into: Path | None,
    waits: bool,
    yes: bool,
    gpu: str | None,
    **size: float | None,
) -> None:
    overrides = {field: value for field, value in {**size, "GPUs": gpu}.items() if value is not None}
    response = call_with_price_confirmation(
        session, "/dms/node/deployment/array/retry", {"ID": name, **overrides}, yes=yes
    )
    array_view = response["Array"]
    message = f"{array_view['Name']}: {response['Again']:,} to run again; {format_array_progress(array_view)}"
    if overrides:
        message += "; the tasks that wait have the new size or time"
    if not (waits or into):
        session.show(response, message)
        return
    session.output.log(message)
    session.exit(ArrayFollower(session, array_view["ID"], into).wait_until_finished(None))


@cli_command(
    "cancel", help="Cancel the tasks that wait, and stop those that run. Logs and results stay.", group=array
)
@array_argument
@call_and_print("/dms/node/deployment/array/cancel", ID="name")
def cancel(answer: answers.ArrayResponse) -> str:
    return f"{answer['Array']['Name']} is being cancelled: {format_array_progress(answer['Array'])}"


@cli_command(
    "delete", help="Delete an ended array with the logs and results that the site keeps.", group=array
)
@array_argument
def delete(session: Session, name: str) -> None:
    response = session.call("/dms/node/deployment/array/delete", {"ID": name}, timeout_s=DELETE_S)
    session.show(response, f"{response['Array']['Name']} is deleted")
