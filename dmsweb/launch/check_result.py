"""The result of one check of the machine."""

import os
import subprocess
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of a check.

    `cost` says what does not work while `ok` is false, and `hint` how to fix it. If the check is `needed`, the site
    cannot start without it.
    """

    name: str
    ok: bool
    detail: str
    cost: str = ""
    hint: str = ""
    needed: bool = False

    def document(self) -> dict[str, Any]:
        return asdict(self)


Diagnostic = Callable[[], CheckResult | list[CheckResult] | None]


def run_checks(diagnostics: Mapping[str, Diagnostic]) -> list[CheckResult]:
    """Run the diagnostics. One that crashes becomes a failed check with its name, which never prevents a start."""
    checks: list[CheckResult] = []
    for name, diagnostic in diagnostics.items():
        try:
            result = diagnostic()
        except Exception as error:  # noqa: BLE001 - reported as the result
            frame = traceback.extract_tb(error.__traceback__)[-1]
            result = CheckResult(
                name,
                False,
                f"the check crashed: {type(error).__name__}: {error}",
                "it is not known whether this works",
                f"report this as a bug; it was raised at {frame.filename}:{frame.lineno}",
            )
        if isinstance(result, CheckResult):
            checks.append(result)
        elif result:
            checks.extend(result)
    return checks


def find_command_error(
    command: Sequence[str], *, timeout_s: float | None = None, variables: Mapping[str, str] | None = None
) -> str | None:
    """Run a short command; return None if it succeeds, otherwise its error message."""
    try:
        completed = subprocess.run(
            list(command),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s or TIMEOUT_S,
            env={**os.environ, **(variables or {})},
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"{command[0]} does not answer"
    except OSError as error:
        return f"{command[0]}: {error.strerror}"
    return (
        (completed.stderr.strip().splitlines() or [f"exit {completed.returncode}"])[-1]
        if completed.returncode
        else None
    )
