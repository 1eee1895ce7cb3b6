"""Spans of behaviors, of the tasks that they wake, and of calls to executors, in OpenTelemetry's form.

A behavior starts a trace; everything else only adds to one, so that periodic tasks leave none. A process loads
OpenTelemetry's exporter only when traces are switched on. Spans have names, ids and codes. They have no texts of
errors, which may contain what a person typed.
"""

from __future__ import annotations

import contextvars
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, TypeVar

from capabilities.rules.numbers import NUMBERS
from node.logger.rules.context import bind, bound
from node.logger.rules.lines import Writer, hidden, process_name
from node.logger.rules.settings import LoggerConfig

if TYPE_CHECKING:
    from collections.abc import Sequence

    from opentelemetry.sdk.trace import ReadableSpan, TracerProvider

logger = logging.getLogger(__name__)
# The current span as a W3C traceparent: version, trace, span, flags. Wake-ups carry it to other processes.
_current: Final = contextvars.ContextVar("dms_trace", default="")
# https://www.w3.org/TR/trace-context/#traceparent-header
TRACE_HEADER: Final = "traceparent"
_LIBRARY: Final = "opentelemetry"
FAULT_STATUS: Final = 500
T = TypeVar("T")


class Traces:
    """Where this process sends its spans, and how many it has sent."""

    def __init__(self) -> None:
        self._to: tuple[str, str, int] = ("", "", 0)
        self._provider: TracerProvider | None = None
        self._lock = threading.Lock()
        self.sent = 0
        self.dropped = 0
        self.fault = ""

    def configure(self, config: LoggerConfig) -> None:
        """Send spans to another server, or none, from now on."""
        wanted = (config.traces, config.api_key, config.interval_s) if config.traces else ("", "", 0)
        with self._lock:
            if wanted == self._to:
                return
            old, self._provider = self._provider, self._made(*wanted) if config.traces else None
            self._to, self.fault = wanted, ""
        if old is not None:
            # This sends what is left, and waits for a server that does not answer.
            threading.Thread(target=old.shutdown, name="traces-end", daemon=True).start()

    def _made(self, url: str, api_key: str, interval_s: int) -> TracerProvider:
        import requests
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.resources import Resource
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExportResult

        library = logging.getLogger(_LIBRARY)
        library.propagate = False
        library.handlers = [_Faults(self)]
        session = requests.Session()
        session.trust_env = False
        count = self._count

        class Counted(OTLPSpanExporter):
            def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
                result = super().export(spans)
                count(len(spans), arrived=result is SpanExportResult.SUCCESS, url=url)
                return result

        exporter = Counted(
            url,
            headers={"Authorization": f"ApiKey {api_key}"} if api_key else {},
            timeout=NUMBERS.logger_timeout_s,
            session=session,
        )
        members = {"service.name": "dmsweb", "dms.process": process_name(), "dms.node": Writer.node}
        provider = TracerProvider(resource=Resource(members), shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=interval_s * 1000))
        return provider

    def _count(self, spans: int, *, arrived: bool, url: str) -> None:
        if arrived:
            self.sent, self.fault = self.sent + spans, ""
            return
        if not self.dropped:
            logger.warning("traces cannot be sent to %s: %s", url, self.fault)
        self.dropped += spans

    @contextmanager
    def span(self, name: str, *, start: bool = False, within: str = "", **members: str) -> Iterator[None]:
        """Measure the block as a part of the current trace, or of the one `within`; `start`: begin one if need be."""
        within = within or _current.get()
        provider = self._provider
        if provider is None or not (start or within):
            yield
            return
        from opentelemetry.trace import format_span_id, format_trace_id
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
        from opentelemetry.trace.status import Status, StatusCode

        span = provider.get_tracer("dmsweb").start_span(
            name,
            context=TraceContextTextMapPropagator().extract({TRACE_HEADER: within}),
            attributes={f"dms.{key}": value for key, value in {**bound(), **members}.items() if value},
        )
        ids = span.get_span_context()
        trace = format_trace_id(ids.trace_id)
        token = _current.set(f"00-{trace}-{format_span_id(ids.span_id)}-01")
        try:
            with bind(trace=trace):
                yield
        except BaseException as error:
            # A refusal is an answer, and no fault of this site.
            code = str(getattr(error, "code", "") or getattr(error, "cause", "") or type(error).__name__)
            span.set_attribute("dms.error", code)
            if getattr(error, "status", FAULT_STATUS) >= FAULT_STATUS:
                span.set_status(Status(StatusCode.ERROR, code))
            raise
        finally:
            _current.reset(token)
            span.end()


class _Faults(logging.Handler):
    """Keeps the last complaint of the library, which would otherwise fill the log while a server is away."""

    def __init__(self, traces: Traces) -> None:
        super().__init__(logging.WARNING)
        self._traces = traces

    def emit(self, record: logging.LogRecord) -> None:
        self._traces.fault = hidden(record.getMessage())[:200]


TRACES: Final = Traces()


def carried() -> str:
    """Return the current span for `within` in another thread or process; empty outside of a trace."""
    return _current.get()


def measured(what: T, kind: str, *methods: str) -> T:
    """Make calls of these methods of an object spans, named after `kind` and the method."""

    def wrapped(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            with TRACES.span(f"{kind}.{name}"):
                return method(*args, **kwargs)

        return call

    for name in methods:
        setattr(what, name, wrapped(name, getattr(what, name)))
    return what
