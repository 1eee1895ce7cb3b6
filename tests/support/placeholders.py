"""Resolves the placeholders of a text in one call."""

from collections.abc import Mapping
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Reason, Refusal
from deployments.ensemble.problems import ProblemReport
from deployments.ensemble.text.placeholders import build_placeholder_sources, resolve_placeholders
from deployments.ensemble.text.source import decode_source


def resolve_text(text: str | bytes, folder: Path, environ: Mapping[str, str]) -> str:
    """Return the ensemble's text with placeholders resolved from `folder` and `environ`.

    Raise the Refusal `unresolved_placeholder` with every placeholder that has no value.
    """
    report = ProblemReport()
    decoded = decode_source(text, report, max_bytes=NUMBERS.ensemble_max_bytes)
    if decoded is not None:
        decoded = resolve_placeholders(decoded, report, build_placeholder_sources(folder, environ))
    if decoded is None or report.errors:
        first = report.errors[0]
        raise Refusal(
            "unresolved_placeholder" if decoded is not None else "invalid_ensemble",
            f"line {first.line}: {first.message}",
            hint=first.hint,
            reasons=tuple(
                Reason("placeholder", f"line {error.line}: {error.message}", hint=error.hint)
                for error in report.errors
            ),
        )
    return decoded
