"""How a job tells `run` the amount of standard input that its command has read.

If the job has the variable, its standard error ends with an escape sequence, which terminals and pages do not show.
The log is the one way that needs no open session and passes through sites of every release.

The first process of a job imports this module, and has no standard library.
"""

REPORT_VARIABLE = "DMS_JOB_REPORTS_INPUT"
_PREFIX, _SUFFIX = b"\x1b]dms-input-read;", b"\x07"
_DIGITS_MAX = 19


def format_input_report(read_bytes: int) -> bytes:
    """Return the report."""
    return b"%s%d%s" % (_PREFIX, read_bytes, _SUFFIX)


class InputReportFilter:
    """Takes the report out of a stream, wherever its chunks end. `read_bytes` is None until one has come."""

    def __init__(self) -> None:
        self.read_bytes: int | None = None
        self._held = b""

    def remove_report(self, chunk: bytes) -> bytes:
        """Return the text without the report, and hold back an end that may become one."""
        text, *parts = (self.flush() + chunk).split(_PREFIX)
        for part in parts:
            digits, suffix, rest = part.partition(_SUFFIX)
            if suffix and digits.isdigit() and len(digits) <= _DIGITS_MAX:
                self.read_bytes, text = int(digits), text + rest
            else:
                text += _PREFIX + part
        _, escape, after = text.rpartition(_PREFIX[:1])
        end = escape + after
        if (
            escape
            and len(end) <= len(_PREFIX) + _DIGITS_MAX
            and _PREFIX.startswith(end.rstrip(b"0123456789"))
        ):
            self._held = end
        return text[: len(text) - len(self._held)]

    def flush(self) -> bytes:
        """Return what is held back."""
        held, self._held = self._held, b""
        return held
