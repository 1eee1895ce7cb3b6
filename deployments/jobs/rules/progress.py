"""Parses progress bars in the formats of tqdm, Keras and Lightning with rich, and puts them into words.

Epoch 62:  41%|████      | 412/1000 [02:13<03:10,  3.10it/s, loss=0.93]
download: 45.6kB [00:01, 454kB/s]
 412/1000 ━━━━━━━━━━━━━━━━━━━━ 3:10 323ms/step - loss: 0.9300
Epoch 62/99 ━━━━━━━━╸━━━━━━━━━━━ 412/1000 0:02:13 • 0:03:10 3.10it/s loss: 0.930
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, ValidationError

from deployments.logs.rules.text import NOTICE, SECOND_NS, LogPiece

TEXT_MAX: Final = 200
UNIT_MAX: Final = 20
LINE_MAX_BYTES: Final = 2_048
SCALE_PREFIXES: Final = "kMGTPEZY"
# Until the next bar, a full one may be that of the last epoch. After this time the job is doing something else.
FULL_BAR_SHOWN: Final = timedelta(seconds=30)
_SECONDS_PER_UNIT: Final = {"s": 1.0, "ms": 1e-3, "us": 1e-6}

_NUMBER = r"\d{1,18}(?:\.\d{1,18})?"
_AMOUNT = rf"{_NUMBER}[{SCALE_PREFIXES}]?"
_CLOCK = r"\d{1,9}(?::\d\d){1,2}"
_UNIT = rf"[^\d,:\[\]/]{{1,{UNIT_MAX}}}?"
_RATE = rf", +(?:(?P<rate>{_AMOUNT}|\?)(?P<unit>{_UNIT})?/s|(?P<period>{_AMOUNT})s/(?P<slow_unit>{_UNIT}))"
_POSTFIX = r"(?:, (?P<postfix>.*))?\]"
_BAR_WITH_TOTAL = re.compile(
    rf"(?:(?<![\d.])(?P<percent>\d{{1,3}})%(?:\|[^|]*\|)? +|\|[^|]*\| +|(?<!\S))"
    rf"(?P<done>{_AMOUNT})/(?P<total>{_AMOUNT}|\?) \[(?P<elapsed>{_CLOCK})<(?P<remaining>{_CLOCK}|\?)"
    rf"(?:{_RATE})?{_POSTFIX}"
)
_BAR_WITHOUT_TOTAL = re.compile(
    rf"(?<!\S)(?P<done>{_AMOUNT})(?:{_UNIT})? \[(?P<elapsed>{_CLOCK}){_RATE}{_POSTFIX}"
)
# `clock` is the time left, and in a full bar the time that has passed. Keras 2 draws [==>..], and verbose=2 no bar.
_KERAS_BAR = re.compile(
    rf"^ *(?P<done>\d{{1,18}})/(?:(?P<total>\d{{1,18}})|Unknown)(?: ━+| \[[=>.]+\] -| -)? (?:ETA: )?"
    rf"(?P<clock>{_CLOCK}|\d{{1,9}}s)(?: - \d+[mu]?s/epoch)?"
    rf"(?:(?: -)? (?P<period>\d{{1,9}})(?P<time_unit>[mu]?s)/(?P<unit>[a-z]{{1,{UNIT_MAX}}}))?"
    r"(?: - (?P<postfix>\S+: .*?))? *$"
)
_KERAS_EPOCH = re.compile(rb"Epoch \d{1,9}/\d{1,9}")
_RICH_BAR = re.compile(
    rf"[ ━╸╺-]{{3}} (?P<done>\d{{1,18}})/(?:(?P<total>\d{{1,18}})|--) +(?:(?P<elapsed>{_CLOCK})|-:--:--) • "
    rf"(?:(?P<days>\d{{1,6}}) days?, )?(?:(?P<remaining>{_CLOCK})|-:--:--) +(?P<rate>{_NUMBER})it/s(?P<postfix>.*)"
)
_ESCAPE_OR_CONTROL = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x1f\x7f-\x9f]")
_LINE_BREAK = re.compile(rb"[\r\n]")

Quantity = Annotated[float, Field(ge=0, le=1e45, allow_inf_nan=False)]
Seconds = Annotated[int, Field(ge=0, le=2**53)]
Text = Annotated[str, Field(max_length=TEXT_MAX, pattern=r"^[^\x00-\x1f\x7f-\x9f]*$")]


class ProgressBar(BaseModel):
    """One state of a bar. Bars also come from other sites, so every field has bounds."""

    model_config = ConfigDict(frozen=True, defer_build=True)

    at: AwareDatetime
    description: Text = ""
    done: Quantity
    total: Quantity | None = None
    percent: Annotated[int, Field(ge=0, le=100)] | None = None
    unit: Text = ""
    is_scaled: bool = False  # the program writes 1.20M instead of 1200000
    rate_per_s: Quantity | None = None
    elapsed_s: Seconds = 0
    remaining_s: Seconds | None = None
    postfix: Text = ""

    @property
    def is_full(self) -> bool:
        """Whether it has reached its total. A download of unknown size may end at any count."""
        return self.done >= self.total if self.total else self.unit == "B"

    def is_outdated(self, now: datetime) -> bool:
        """Return whether the bar's work ended so long before `now` that it says nothing about the job."""
        return self.is_full and now - self.at > FULL_BAR_SHOWN


def load_progress_bar(document: object) -> ProgressBar | None:
    """Return the bar of a stored or received JSON object, or None if that is no valid bar."""
    try:
        return None if document is None else ProgressBar.model_validate(document)
    except ValidationError:
        return None


def dump_progress_bar(bar: ProgressBar) -> dict[str, object]:
    """Return the JSON object that is stored and sent to other sites."""
    return bar.model_dump(mode="json")


def parse_progress_bar(line: str, at: datetime) -> ProgressBar | None:
    """Return the bar that a line shows, or None if the line has no complete bar."""
    text = _ESCAPE_OR_CONTROL.sub("", line)
    return _parse_tqdm_bar(text, at) or _parse_keras_bar(text, at) or _parse_rich_bar(text, at)


def _parse_tqdm_bar(text: str, at: datetime) -> ProgressBar | None:
    if "]" not in text:
        return None
    match = _BAR_WITH_TOTAL.search(text) or _BAR_WITHOUT_TOTAL.search(text)
    if match is None:
        return None
    fields = match.groupdict()
    done, total = _parse_amount(fields["done"]) or 0.0, _parse_amount(fields.get("total")) or None
    percent = int(fields["percent"]) if fields.get("percent") else None
    if percent is None and total:
        percent = int(100 * done / total)
    period_s = _parse_amount(fields["period"])
    return ProgressBar(
        at=at,
        description=text[: match.start()].strip().rstrip(": ")[:TEXT_MAX],
        done=done,
        total=total,
        percent=min(percent, 100) if total and percent is not None else None,
        unit=(fields["unit"] or fields["slow_unit"] or "").strip(),
        is_scaled=any(
            amount[-1] in SCALE_PREFIXES for amount in (fields["done"], fields.get("total") or "?")
        ),
        rate_per_s=1 / period_s if period_s else _parse_amount(fields["rate"]),
        elapsed_s=_parse_clock(fields["elapsed"]) or 0,
        remaining_s=_parse_clock(fields.get("remaining")),
        postfix=(fields["postfix"] or "")[:TEXT_MAX],
    )


def _parse_keras_bar(text: str, at: datetime) -> ProgressBar | None:
    match = _KERAS_BAR.match(text)
    if match is None or not (match["period"] or "ETA: " in text):
        return None
    done, total = int(match["done"]), _parse_amount(match["total"]) or None
    clock_s = _parse_clock(match["clock"].removesuffix("s")) or 0
    period_s = int(match["period"]) * _SECONDS_PER_UNIT[match["time_unit"]] if match["period"] else 0
    has_time_left = total is not None and done < total
    return ProgressBar(
        at=at,
        done=done,
        total=total,
        percent=_compute_percent(done, total),
        unit=match["unit"] or "step",
        rate_per_s=1 / period_s if period_s else None,
        elapsed_s=min(int(done * period_s), 2**53) if has_time_left else clock_s,
        remaining_s=clock_s if has_time_left else None,
        postfix=(match["postfix"] or "").replace(" - ", ", ")[:TEXT_MAX],
    )


def _parse_rich_bar(text: str, at: datetime) -> ProgressBar | None:
    if (match := _RICH_BAR.search(text)) is None:
        return None
    done, total = int(match["done"]), _parse_amount(match["total"]) or None
    remaining_s = _parse_clock(match["remaining"])
    return ProgressBar(
        at=at,
        description=text[: match.start()].strip(" ━╸╺-")[:TEXT_MAX],
        done=done,
        total=total,
        percent=_compute_percent(done, total),
        unit="it",
        rate_per_s=float(match["rate"]) or None,
        elapsed_s=_parse_clock(match["elapsed"]) or 0,
        remaining_s=None if remaining_s is None else remaining_s + 86_400 * int(match["days"] or 0),
        postfix=match["postfix"].strip()[:TEXT_MAX],
    )


def _compute_percent(done: float, total: float | None) -> int | None:
    return min(int(100 * done / total), 100) if total else None


def _parse_amount(text: str | None) -> float | None:
    if not text or text == "?":
        return None
    if text[-1] in SCALE_PREFIXES:
        return float(f"{text[:-1]}e{3 * (SCALE_PREFIXES.index(text[-1]) + 1)}")
    return float(text)


def _parse_clock(text: str | None) -> int | None:
    if not text or text == "?":
        return None
    seconds = 0
    for part in text.split(":"):
        seconds = 60 * seconds + int(part)
    return seconds


def find_newest_bar(pieces: Iterable[LogPiece], now: datetime) -> ProgressBar | None:
    """Return the bar that was drawn last in the end of a log. `now` stands in for unknown times.

    The text before the first line break of a stream may be the rest of a cut line, and is ignored.
    """
    lines: list[tuple[int, bytes]] = []
    open_lines: dict[int, bytes] = {}
    for at_ns, stream, payload in pieces:
        if stream == NOTICE:
            continue
        parts = _LINE_BREAK.split(open_lines.get(stream, b"") + payload)
        if stream not in open_lines:
            del parts[0]
        elif _LINE_BREAK.match(payload):
            del parts[0]  # this line was complete in an earlier piece, whose time it keeps
        if parts:
            open_lines[stream] = parts[-1][: LINE_MAX_BYTES + 1]
        lines += [(at_ns, part) for part in parts if len(part) <= LINE_MAX_BYTES]
    while lines:
        at_ns, line = lines.pop()
        at = datetime.fromtimestamp(at_ns // SECOND_NS, UTC) if at_ns else now
        if bar := parse_progress_bar(line.decode("utf-8", "replace"), at):
            return bar if bar.description else _name_keras_epoch(bar, lines)
    return None


def _name_keras_epoch(bar: ProgressBar, earlier_lines: list[tuple[int, bytes]]) -> ProgressBar:
    """Keras prints the epoch on a line of its own before the states of its bar."""
    for _, line in reversed(earlier_lines):
        if _KERAS_EPOCH.fullmatch(line):
            return bar.model_copy(update={"description": line.decode()})
        earlier = parse_progress_bar(line.decode("utf-8", "replace"), bar.at)
        if earlier is not None and earlier.is_full and not (bar.is_full and earlier.total == bar.total):
            break  # the epoch has ended, and this is an evaluation
    return bar


def describe_progress(bar: ProgressBar, *, is_running: bool) -> str:
    """Return the figures of a bar, such as `412 of 1,000 · 3.1 it/s · 3 min left`."""
    amount = _format_amount(bar.done, scaled=bar.is_scaled)
    if bar.total:
        amount += f" of {_format_amount(bar.total, scaled=bar.is_scaled)}"
    if bar.unit and (bar.unit != "it" or not bar.total):
        amount = _append_unit(amount, bar.unit)
    words = [amount]
    if is_running and bar.rate_per_s:
        words.append(_format_rate(bar.rate_per_s, bar.unit or "it", scaled=bar.is_scaled))
    if is_running and bar.remaining_s:
        words.append(f"{_format_time_left(bar.remaining_s)} left")
    return " · ".join(words)


def _format_amount(amount: float, *, scaled: bool) -> str:
    prefix = ""
    for larger_prefix in SCALE_PREFIXES if scaled else "":
        if amount < 1000:
            break
        amount, prefix = amount / 1000, larger_prefix
    return f"{amount:,.2f}".rstrip("0").rstrip(".") + prefix


def _format_rate(rate_per_s: float, unit: str, *, scaled: bool) -> str:
    if rate_per_s < 1:
        return f"{_format_amount(1 / rate_per_s, scaled=False)} s/{unit}"
    return f"{_append_unit(_format_amount(rate_per_s, scaled=scaled), unit)}/s"


def _append_unit(amount: str, unit: str) -> str:
    return f"{amount}B" if unit == "B" else f"{amount} {unit}"


def _format_time_left(seconds: int) -> str:
    minutes = seconds // 60
    hours = minutes // 60
    if hours >= 24:
        return f"{hours // 24} d {hours % 24} h"
    if hours:
        return f"{hours} h {minutes % 60} min"
    return f"{minutes} min" if minutes else f"{seconds} s"
