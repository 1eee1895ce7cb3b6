"""`compare`: prints runs side by side, and downloads the results of the best one."""

import shutil
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.metrics.rules.numbers import format_value
from dmsweb.cli.common.output import GAP, Output, build_table
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers
from dmsweb.client.comparison import Comparison, Goal, fetch_comparison
from dmsweb.client.job_code import format_code_difference
from dmsweb.client.session import get_site_field
from node.pages.rules.formats import format_time_span
lazy from dmsweb.client.sites.merged_comparison import fetch_merged_comparison

CELL_MAX_CHARS = 32
# A header, and a cell for each run.
Column = list[str]


@cli_command(
    "compare",
    help="Compare runs by their metrics, the best first. RUNS are jobs or arrays; "
    "by default, all runs of the project in this folder.",
)
@click.argument("runs", nargs=-1)
@click.option(
    "--sort", default="", metavar="METRIC", help="Sort by this metric; default: one of the validation."
)
@click.option(
    "--goal",
    type=click.Choice(["lowest", "highest"]),
    default=None,
    help="Which value of that metric is best; default: by its name.",
)
@click.option("--csv", "as_csv", is_flag=True, help="Print the table as CSV.")
@click.option(
    "--diff",
    is_flag=True,
    help="Print how the code and the packages of two runs differ. RUN@N is an earlier version of a continued job.",
)
@click.option(
    "--download",
    type=click.Path(file_okay=False, path_type=Path),
    default=None,
    metavar="FOLDER",
    help="Download the results of the best run into this folder.",
)
def compare(
    session: Session,
    runs: tuple[str, ...],
    sort: str,
    goal: Goal | None,
    as_csv: bool,
    diff: bool,
    download: Path | None,
) -> None:
    """Print the table to stdout, and the notes and the address of the page to stderr."""
    if as_csv and session.json:
        raise click.UsageError("--csv and --json exclude each other")
    if diff:
        if len(runs) != 2 or sort or goal or as_csv or download:
            raise click.UsageError("--diff takes two runs, and no other option")
        difference = session.get("/code/difference/", run=runs)
        session.show(difference, format_code_difference(difference) or "both have run the same code")
        return
    fetch = fetch_merged_comparison if session.has_several_sites else fetch_comparison
    comparison = fetch(session, runs, sort=sort, goal=goal)
    if as_csv:
        session.output.print_line(comparison.to_csv().replace("\r\n", "\n").removesuffix("\n"))
    else:
        session.show(comparison.document, lambda out: _print_table(out, comparison.document))
    if not session.json:
        for note in (*comparison.document["notes"], *_list_diff_hints(comparison.document)):
            session.output.log(note)
    if download:
        _download_best(session, comparison, download)
    elif not (as_csv or session.json):
        session.output.log(_describe_best(comparison.document))
        session.output.log(f"curves: {comparison.url or f'in the dashboard, which {DMS} open shows'}")


def _print_table(out: Output, comparison: answers.Comparison) -> None:
    """Print the table. In a terminal, the columns that do not fit follow below, again with the ids."""
    ids, *columns = (
        [cell if out.wide else _shorten_cell(cell) for cell in column]
        for column in _iter_columns(comparison)
        if any(column[1:]) or column[0] == "id"
    )
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() and not out.wide else sys.maxsize
    blocks = [[ids]]
    for column in columns:
        if len(blocks[-1]) > 1 and _measure_columns([*blocks[-1], column]) > width:
            blocks.append([ids])
        blocks[-1].append(column)
    for number, block in enumerate(blocks):
        if number:
            out.print_line()
        headers, *rows = zip(*block, strict=True)
        out.print_table(build_table(headers, rows))


def _iter_columns(comparison: answers.Comparison) -> Iterator[Column]:
    runs = comparison["runs"]
    yield ["id", *(run["id"][:8] for run in runs)]
    yield ["name", *(run["name"] for run in runs)]
    yield ["site", *map(get_site_field, runs)]
    for name in comparison["parameters"]:
        yield [name, *(run["parameters"].get(name, "") for run in runs)]
    for metric in comparison["metrics"]:
        name = metric["name"]
        values = [run["metrics"].get(name) for run in runs]
        yield [f"best {name}", *(_format_figure(pair["best"], "") if pair else "" for pair in values)]
        yield [f"last {name}", *(_format_figure(pair["last"], "NaN") if pair else "" for pair in values)]
    yield ["state", *(run["state"] for run in runs)]
    yield [
        "duration",
        *("" if (time := run["duration_s"]) is None else format_time_span(time) for run in runs),
    ]
    yield ["commit", *(run["commit"][:7] + " with changes" * run["has_changes"] for run in runs)]
    if any(run.get("has_older_code") for run in runs):  # a site of release 0.7 has no marks
        yield ["code", *(run["code"] + " (older)" * run["has_older_code"] for run in runs)]


def _list_diff_hints(comparison: answers.Comparison) -> list[str]:
    """Return the command for the difference between the best run with older code and the newest run."""
    newest = comparison.get("newest_code_run")
    sites = {run["id"]: get_site_field(run) for run in comparison["runs"]}
    older = [run["id"] for run in comparison["runs"] if run.get("has_older_code") and run["id"] != newest]
    # A site knows only the code of its own runs.
    older = [key for key in older if sites[key] == sites.get(newest, "")]
    return [f"the difference: {DMS} compare --diff {key[:8]} {newest[:8]}" for key in older[:1]]


def _format_figure(value: float | None, otherwise: str) -> str:
    return otherwise if value is None else format_value(value)


def _shorten_cell(text: str) -> str:
    """Cut the middle out of a long text. Names and paths tend to differ at their ends."""
    half = CELL_MAX_CHARS // 2
    return text if len(text) <= CELL_MAX_CHARS else f"{text[:half]}…{text[-half + 1 :]}"


def _measure_columns(columns: Sequence[Column]) -> int:
    return sum(max(map(len, column)) + GAP + 1 for column in columns)


def _describe_best(comparison: answers.Comparison) -> str:
    sort = comparison["sort"]
    if sort and comparison["best"]:
        run = comparison["runs"][0]
        caveat = ", but its code has changed since" if run.get("has_older_code") else ""
        return f"best: {run['name']} ({run['id'][:8]}), with the {sort['goal']} {sort['name']}{caveat}"
    if not comparison["metrics"]:
        return "no run has metrics yet"
    if sort is None:
        return "it is not known which run is best; name a metric with --sort and --goal"
    if sort["goal"] is None:
        return f"it is not known which {sort['name']} is best; add --goal lowest or --goal highest"
    return f"no run has a finite {sort['name']}"


def _download_best(session: Session, comparison: Comparison, folder: Path) -> None:
    verdict = _describe_best(comparison.document)
    if (job := comparison.best) is None:
        raise Refusal("no_best_run", f"nothing was downloaded: {verdict}", status=409)
    session.output.log(verdict)
    if not job.refresh().ended:
        detail = f"nothing was downloaded, because {job.name} has not ended"
        raise Refusal("allocation_not_ended", detail, status=409, hint="run this again after its end")
    job.download(into=folder)
