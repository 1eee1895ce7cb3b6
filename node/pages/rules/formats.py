"""Numbers, times and ids as text for people."""

from datetime import datetime

from capabilities.rules.units import GIB

_STEPS = ((86_400, "d"), (3_600, "h"), (60, "min"), (1, "s"))


def format_gib(value: int) -> str:
    """Return bytes as GiB with at most two decimals (one from 10 on, none from 1000 on)."""
    amount = value / GIB
    if amount and amount < 0.01:
        return "< 0.01"
    decimals = 0 if amount >= 1000 else 1 if amount >= 10 else 2
    text = f"{amount:,.{decimals}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def format_core_number(centicores: int) -> str:
    """Return hundredths of a core as cores."""
    text = f"{centicores / 100:.2f}"
    return text.rstrip("0").rstrip(".")


def format_time_span(seconds: float) -> str:
    """Return a duration in its two largest units (one from two days on); tenths of seconds below ten."""
    if seconds < 0:
        seconds = 0.0
    if seconds < 10:
        return f"{seconds:.1f} s"
    whole = int(seconds)
    for position, (step, unit) in enumerate(_STEPS):
        if whole >= step:
            count, rest = divmod(whole, step)
            text = f"{count} {unit}"
            if position + 1 < len(_STEPS) and not (unit == "d" and count >= 2):
                next_step, next_unit = _STEPS[position + 1]
                if rest // next_step:
                    text += f" {rest // next_step} {next_unit}"
            return text
    return "0 s"


def format_relative_time(moment: datetime, now: datetime) -> str:
    """Return how long ago `moment` is, in one unit, or how far ahead, in up to two."""
    seconds = (now - moment).total_seconds()
    whole = abs(int(seconds))
    if seconds <= -1:
        return f"in {_format_time_left(whole)}"
    for step, unit in _STEPS:
        if whole >= step:
            return f"{whole // step} {unit} ago"
    return "just now"


def _format_time_left(seconds: int) -> str:
    """Round to the last unit shown: cutting off would turn three hours into two at once. `app.js` does the same."""
    if seconds < 60:
        return f"{seconds} s"
    step = 60
    if seconds >= 2 * 86_400:
        step = 86_400
    elif seconds >= 86_400:
        step = 3_600
    return format_time_span((seconds + step // 2) // step * step)


def shorten_id(text: str) -> str:
    """Shorten an id in its middle; the method of a DID stays."""
    head = "did:key:" if text.startswith("did:key:") else ""
    rest = text[len(head) :]
    return text if len(rest) <= 12 else f"{head}{rest[:4]}…{rest[-4:]}"


def format_count(number: int, noun: str) -> str:
    """Return a number with its noun: `1 node`, `3 nodes`."""
    return f"{number} {noun}{'' if number == 1 else 's'}"


def format_rounded_number(value: float) -> str:
    """Write a number with as many digits as people say: `1,200`, `35`, `1.5`, `0.25`, `< 0.01`."""
    if 0 < value < 0.005:
        return "< 0.01"
    text = f"{value:,.{0 if value >= 10 else 1 if value >= 1 else 2}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def describe_connection(path: str, rtt_ms: float | None) -> str:
    """Return how a site is reached, such as `relayed, 42 ms`."""
    if rtt_ms is None:
        return path
    return f"{path}, < 1 ms" if rtt_ms < 1 else f"{path}, {rtt_ms:.0f} ms"
