"""Builds the table of a comparison from the parameters, metrics and code of its runs, and ranks them."""

import posixpath
import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import lru_cache
from typing import Final

from capabilities.audit.rules import CREDENTIALS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.variables import parse_variables
from deployments.arrays.rules.tasks import COUNT, INDEX
from deployments.ensemble.job_defaults import UNBUFFERED
from deployments.ensemble.redaction import HIDDEN
from deployments.ensemble.workload.model import Workload
from deployments.formats.input_report import REPORT_VARIABLE
from deployments.metrics.rules.summary import Curve, JobMetrics
from deployments.scripts.local_path import LOCAL_PATH_VARIABLE
from node.pages.rules.states import get_state_label

NAMES_IN_NOTE: Final = 3

OPTION: Final = re.compile(r"--?([A-Za-z][\w.-]*)(?:=(.*))?", re.DOTALL)
# Hydra and Ultralytics take `lr=0.1`.
ASSIGNMENT: Final = re.compile(r"\+{0,2}([A-Za-z_][\w./@-]*)=(.*)", re.DOTALL)
SHELLS: Final = frozenset({"sh", "bash"})
FLAG_VALUE: Final = "true"
SITE_VARIABLES: Final = frozenset({INDEX, COUNT, UNBUFFERED, LOCAL_PATH_VARIABLE, REPORT_VARIABLE})
# Only the last word of a name counts for these, because max_tokens and pad_token_id are no secrets.
SECRET_ENDINGS: Final = ("token", "key", "pass", "pwd", "auth", "credential", "credentials")
SECRET_PARTS: Final = ("secret", "password", "passwd", "passphrase")

# An overlaid curve has the lowest and the highest value of so many parts.
PARTS_MAX: Final = 80

OLDER_CODE: Final = "Ran other code than the newest run."
OUTDATED_TASK: Final = "Ran the code from before its array was continued with changes."
UNKNOWN_CODE: Final = "The site no longer has the code, which may differ from that of the others."


@dataclass(frozen=True, slots=True)
class Figures:
    """The figures of one curve. `last` is None if the newest value is NaN or infinite, and the others if all are."""

    last: float | None
    lowest: float | None
    highest: float | None


@dataclass(frozen=True, slots=True)
class RunCurve:
    """A curve for a chart that it shares with other runs."""

    axis: str
    positions: list[float]
    values: list[float]


@dataclass(frozen=True, slots=True)
class RunSummary:
    """The figures and curves of a run by metric, and what was left out. While `is_reading`, more is to come."""

    figures: dict[str, Figures] = field(default_factory=dict)
    curves: dict[str, RunCurve] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    is_reading: bool = False


class Goal(StrEnum):
    """The end of a metric's range at which the better runs are."""

    LOWEST = "lowest"
    HIGHEST = "highest"


LOWER_IS_BETTER: Final = (
    *("loss", "losses", "logloss", "crossentropy", "nll", "perplexity", "ppl", "bpc", "bpb"),
    *("cost", "regret"),
    *("error", "err", "mse", "rmse", "mae", "mape", "msle", "wer", "cer", "fid", "lpips", "brier"),
)
# Those that sum up a model best come first.
HIGHER_IS_BETTER: Final = (
    *("fitness", "map", "accuracy", "acc", "f1", "auc", "auroc", "auprc", "ap"),
    *("miou", "iou", "dice", "bleu"),
    *("rouge", "psnr", "ssim", "r2", "mcc", "ndcg", "mrr", "pearson", "spearman", "correlation", "match"),
    *("reward", "rewards", "rew", "return", "returns", "success", "score"),
    *("top1", "top5", "precision", "recall"),
)
# These make a figure about a metric, or its opposite: loss_scale, reward_std, neg_mean_squared_error.
MODIFIERS: Final = frozenset(
    {"std", "var", "variance", "scale", "weight", "coef", "norm", "time", "count", "neg"}
)
VALIDATION_WORDS: Final = frozenset({"val", "valid", "validation", "eval", "dev"})
# Ultralytics has its validation figures below `metrics/`.
ULTRALYTICS_PREFIX: Final = "metrics/"


@dataclass(frozen=True, slots=True)
class MetricColumn:
    """A metric that some run has. Without a `goal`, none of its values is the best."""

    name: str
    goal: Goal | None


@dataclass(frozen=True, slots=True)
class MetricValues:
    """A metric of one run. `last` is None if the newest value is NaN or infinite."""

    last: float | None
    best: float | None


@dataclass(frozen=True, slots=True)
class ComparedRun:
    """One row. `shown` is the stored name of its state, and `parameters` are those that differ between the runs."""

    id: str
    name: str
    shown: str
    created_at: datetime
    duration_s: float | None
    commit: str
    has_changes: bool
    parameters: Mapping[str, str]
    metrics: Mapping[str, MetricValues]
    # The mark of its code, which is empty if that is not known.
    code: str = ""
    has_older_code: bool = False
    curves: Mapping[str, RunCurve] = field(default_factory=dict)

    @property
    def state(self) -> str:
        """The word that people see."""
        return get_state_label(self.shown)


@dataclass(frozen=True, slots=True)
class Comparison:
    """Runs in the order of the metric `sort`, the best first. While `is_reading`, the next request reads more."""

    runs: list[ComparedRun]
    parameters: list[str]
    metrics: list[MetricColumn]
    sort: MetricColumn | None
    notes: list[str]
    is_reading: bool
    # The id of the run that has got its code last; empty if no code is known.
    newest_code_run: str = ""
    # The sentences about different code, which stay true however long the runs take.
    code_notes: list[str] = field(default_factory=list)

    @property
    def all_notes(self) -> list[str]:
        """The sentences about the code, and about what was left out."""
        return [*self.code_notes, *self.notes]

    @property
    def has_different_code(self) -> bool:
        """Whether any run has other code than the newest."""
        return any(run.has_older_code for run in self.runs)

    @property
    def best(self) -> ComparedRun | None:
        """The first run, if it has a best value and all runs have been read."""
        values = self.runs[0].metrics.get(self.sort.name) if self.sort else None
        return self.runs[0] if values and values.best is not None and not self.is_reading else None


def list_metric_columns(
    summaries: Iterable[RunSummary], sort: str, goal: Goal | None
) -> tuple[list[MetricColumn], MetricColumn | None]:
    """Return the columns, and the one to sort by, which comes first. `goal` overrides the one from its name."""
    run_counts = Counter(name for summary in summaries for name in summary.figures)
    sort = sort or choose_default_metric(run_counts)
    others = [MetricColumn(name, guess_goal(name)) for name in run_counts if name != sort]
    if sort not in run_counts:
        return others, None
    first = MetricColumn(sort, goal or guess_goal(sort))
    return [first, *others], first


def build_unknown_metric_refusal(name: str, columns: Iterable[MetricColumn]) -> Refusal:
    """Return the refusal to sort by a metric that no run has."""
    names = ", ".join(column.name for column in columns)
    return Refusal("unknown_metric", f"no run has the metric {name}", status=422, hint=f"they have: {names}")


def pick_values(figures: Figures, goal: Goal | None) -> MetricValues:
    """Return the last and the best value of a curve."""
    best = {Goal.LOWEST: figures.lowest, Goal.HIGHEST: figures.highest, None: None}[goal]
    return MetricValues(figures.last, best)


def rank_runs(runs: Iterable[ComparedRun], column: MetricColumn | None) -> list[ComparedRun]:
    """Return the runs by their best values, or without a goal by their last ones, the lowest first.

    Runs that have diverged follow, because their newest model is useless, and then those without the metric.
    """
    sign = -1 if column and column.goal is Goal.HIGHEST else 1

    def rank(run: ComparedRun) -> tuple[int, float, float]:
        values = run.metrics.get(column.name) if column else None
        if values is None:
            return 3, 0, 0
        if values.last is None:
            return (2, 0, 0) if values.best is None else (1, sign * values.best, 0)
        return 0, sign * (values.last if values.best is None else values.best), sign * values.last

    return sorted(runs, key=rank)


def merge_notes(notes_by_run: Iterable[tuple[str, Iterable[str]]]) -> list[str]:
    """Return each note once, after the labels of the runs that have it."""
    labels_by_note = defaultdict[str, list[str]](list)
    for label, notes in notes_by_run:
        for note in notes:
            labels_by_note[note].append(label)
    return [f"{_join_labels(labels)}: {note}" for note, labels in labels_by_note.items()]


def _join_labels(labels: list[str]) -> str:
    more = f" and {len(labels) - NAMES_IN_NOTE:,} more" if len(labels) > NAMES_IN_NOTE else ""
    return ", ".join(labels[:NAMES_IN_NOTE]) + more


def iter_csv_rows(comparison: Comparison) -> Iterator[dict[str, object]]:
    """Yield a row for each run. A parameter that is named like another column gets the prefix `parameter.`."""
    for run in comparison.runs:
        head = {"id": run.id, "name": run.name}
        tail: dict[str, object] = {
            "commit": run.commit,
            "has_changes": run.has_changes,
            "state": run.state,
            "duration_s": run.duration_s,
        }
        for column in comparison.metrics:
            values = run.metrics.get(column.name)
            tail[f"{column.name}.last"] = values and ("NaN" if values.last is None else values.last)
            if column.goal:
                tail[f"{column.name}.best"] = values and values.best
        tail["code"] = run.code  # the last column, because programs may count the others
        parameters = {
            f"parameter.{name}" if name in head or name in tail else name: run.parameters.get(name)
            for name in comparison.parameters
        }
        yield {**head, **parameters, **tail}


def list_parameters(workload: Workload) -> dict[str, str]:
    """Return the variables, the options by their names without dashes, the other arguments, and the image."""
    variables = parse_variables(workload.environment)
    parameters = {name: value for name, value in variables.items() if name not in SITE_VARIABLES}
    for name, value in _iter_arguments(_unwrap_shell([*workload.entrypoint, *workload.cmd])):
        parameters[name] = f"{parameters[name]} {value}" if name in parameters else value
    if workload.image:
        parameters.setdefault("image", workload.image)
    return parameters


def _unwrap_shell(words: list[str]) -> list[str]:
    """Return the words of `sh -c SCRIPT`, as if the script were the command."""
    if len(words) > 2 and posixpath.basename(words[0]) in SHELLS and words[1] == "-c":
        with suppress(ValueError):  # an open quote
            return [*shlex.split(words[2]), *words[3:]]
    return words


def _iter_arguments(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield names and values. Only the program knows how many values an option takes, so it gets all that follow."""
    groups: list[tuple[str, list[str]]] = []
    takes_values, position = False, 0
    for word in words:
        if match := OPTION.fullmatch(word) or ASSIGNMENT.fullmatch(word):
            takes_values = match[2] is None
            groups.append((match[1], [] if takes_values else [match[2]]))
        elif takes_values:
            groups[-1][1].append(word)
        else:
            groups.append((f"argument {position}" if position else "program", [word]))
            position += 1
    return ((name, " ".join(values) if values else FLAG_VALUE) for name, values in groups)


def _hide_secret(name: str, value: str) -> str:
    last_word = "".join(split_name_words(name)[-1:])
    if last_word.endswith(SECRET_ENDINGS) or any(part in name.lower() for part in SECRET_PARTS):
        return HIDDEN
    return CREDENTIALS.sub(rf"\1:{HIDDEN}@", value)


def keep_differences(parameters_by_run: Mapping[str, Mapping[str, str]]) -> dict[str, dict[str, str]]:
    """Return for each run those of its parameters that are not the same in all runs.

    A table gets passed on, so a value is hidden if its name is that of a secret, even where it was given as plain text.
    That comes last, because a name such as `label_key` may still be all that tells the runs apart.
    """
    first, *others = parameters_by_run.values() or [{}]
    common = {name for name, value in first.items() if all(other.get(name) == value for other in others)}
    return {
        run: {name: _hide_secret(name, value) for name, value in parameters.items() if name not in common}
        for run, parameters in parameters_by_run.items()
    }


def drop_repeated_parameters(
    parameters_by_run: Mapping[str, Mapping[str, str]], array_tasks: Collection[str]
) -> dict[str, dict[str, str]]:
    """Return the parameters without those that only repeat another, as the argument `{RATE}` does in a sweep.

    A parameter stays if a run has it that is not among `array_tasks`, because there equal values are a coincidence.
    """
    names = list_parameter_names(parameters_by_run)
    for name in names[::-1]:
        values = {
            run: parameters[name] for run, parameters in parameters_by_run.items() if name in parameters
        }
        is_repeated = any(
            all(parameters_by_run[run].get(other) == value for run, value in values.items())
            for other in names
            if other != name
        )
        if is_repeated and all(run in array_tasks for run in values):
            names.remove(name)
    return {
        run: {name: parameters[name] for name in names if name in parameters}
        for run, parameters in parameters_by_run.items()
    }


def list_parameter_names(parameters_by_run: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return each name once, in the order of the runs."""
    return list(dict.fromkeys(name for parameters in parameters_by_run.values() for name in parameters))


def format_parameters(parameters: Mapping[str, str]) -> str:
    """Return parameters as one line, such as `lr=0.01 epochs=3`."""
    return " ".join(f"{name}={' '.join(value.split())}" for name, value in parameters.items())


def split_name_words(name: str) -> list[str]:
    """Return the words of a name in lower case. `valLoss` has two, and `mAP50` one."""
    return re.findall(r"[a-z0-9]+", re.sub(r"(?<=[a-z]{2})(?=[A-Z])", " ", name).lower())


def _collect_words(name: str) -> set[str]:
    """Return the words of a curve's name, each also without a number at its end. The label of its file is left out."""
    words = split_name_words(name.rpartition(": ")[2])
    return {*words, *(word.rstrip("0123456789") for word in words)}


@lru_cache(maxsize=1024)
def guess_goal(name: str) -> Goal | None:
    """Return which way is better for a metric with a usual name, such as `val_loss`, or else None."""
    words = _collect_words(name)
    if words & MODIFIERS:
        return None
    if words.intersection(LOWER_IS_BETTER):  # before the others, because of dice_loss and top1_error
        return Goal.LOWEST
    return Goal.HIGHEST if words.intersection(HIGHER_IS_BETTER) else None


def choose_default_metric(run_counts: Mapping[str, int]) -> str:
    """Return the metric that says most about a model, given how many runs have each. Empty if none has a goal."""
    most = max(run_counts.values(), default=0)
    telling = (*HIGHER_IS_BETTER, *LOWER_IS_BETTER)

    def rank(name: str) -> tuple[bool, bool, bool, int, int]:
        words = {*_collect_words(name), *split_name_words(name)}
        is_validation = bool(words & VALIDATION_WORDS) or ULTRALYTICS_PREFIX in name
        # dice_loss is a loss, although dice is a score.
        own_words = words.intersection(LOWER_IS_BETTER) or words
        position = next(position for position, word in enumerate(telling) if word in own_words)
        # mAP50-95 is the main figure beside mAP50. Otherwise the shorter name is the total: loss, not box_loss.
        length = 0 if "95" in words else len(name)
        return 2 * run_counts[name] < most, not is_validation, "test" not in words, position, length

    return min(filter(guess_goal, run_counts), key=rank, default="")


def summarize_metrics(metrics: JobMetrics) -> RunSummary:
    """Return the summary of a job's curves."""
    return RunSummary(
        figures={curve.name: _compute_figures(curve) for curve in metrics.curves},
        curves={curve.name: _thin_curve(curve) for curve in metrics.curves},
        notes=metrics.notes,
        is_reading=metrics.is_reading,
    )


def _compute_figures(curve: Curve) -> Figures:
    """A thinned curve has kept its last value and its extremes, so these figures are exact."""
    values = curve.values
    last = values[-1] if values and curve.not_finite_since is None else None
    return Figures(last, min(values, default=None), max(values, default=None))


def _thin_curve(curve: Curve) -> RunCurve:
    count = len(curve.values)
    if count <= 2 * PARTS_MAX:
        return RunCurve(curve.axis, curve.positions, curve.values)
    kept = {0, count - 1}
    for number in range(PARTS_MAX):
        part = range(count * number // PARTS_MAX, count * (number + 1) // PARTS_MAX)
        kept.update(pick(part, key=curve.values.__getitem__) for pick in (min, max))
    indices = sorted(kept)
    return RunCurve(curve.axis, [curve.positions[i] for i in indices], [curve.values[i] for i in indices])


@dataclass(frozen=True, slots=True)
class MarkedCode:
    """The code of one version of a job. `mark` is empty if it is unknown, and `order` is that of the submissions."""

    mark: str
    upload: str
    version: int
    order: int


@dataclass(frozen=True, slots=True)
class CodeHistory:
    """The versions of each job by its id, the oldest first, and the tasks whose array now has other code."""

    versions: Mapping[str, Sequence[MarkedCode]]
    outdated_tasks: Set[str]
    is_reading: bool

    def get_mark(self, job_id: str) -> str:
        """Return the mark of a job's last version; empty if it has none."""
        return self.versions[job_id][-1].mark if job_id in self.versions else ""

    def find_newest_job(self) -> str:
        """Return the id of the job that has got known code last; empty if none has."""
        return max(
            filter(self.get_mark, self.versions), key=lambda key: self.versions[key][-1].order, default=""
        )

    def map_notes(self) -> dict[str, list[str]]:
        """Return the sentences about each job that has not run the newest code from its start to its end."""
        if self.is_reading:
            return {}
        newest = self.get_mark(self.find_newest_job())
        is_one_upload = len({codes[-1].upload for codes in self.versions.values()}) == 1
        notes: dict[str, list[str]] = {}
        for job_id, codes in self.versions.items():
            notes[job_id], last = [], codes[-1]
            if not last.mark:
                notes[job_id] += [] if is_one_upload else [UNKNOWN_CODE]
                continue
            if job_id in self.outdated_tasks:
                notes[job_id].append(OUTDATED_TASK)
            elif last.mark != newest:
                notes[job_id].append(OLDER_CODE)
            if earlier := [code for code in codes if code.mark not in ("", last.mark)]:
                short_id = job_id[:8]
                command = f"{DMS} compare --diff {short_id}@{earlier[-1].version} {short_id}"
                notes[job_id].append(f"Began with other code; {command} shows the change.")
        return notes

    def has_older_code(self, job_id: str, newest_job: str) -> bool:
        """Say whether a job's code has been changed since."""
        return self.get_mark(job_id) not in ("", self.get_mark(newest_job)) or job_id in self.outdated_tasks
