"""Spans of behaviors, of the tasks that they wake, of messages and of calls to executors, in OpenTelemetry's form.

A behavior starts a trace, or continues that of the site that calls it. Everything else only adds to one, so that
periodic tasks leave none. A process loads OpenTelemetry only when traces are switched on. Spans have names, ids and
codes. They have no texts of errors, which may contain what a person typed.
"""

import contextvars
import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import wraps
from typing import Any, Final, Literal
lazy from collections.abc import Sequence

lazy import requests
lazy from opentelemetry.context import Context
lazy from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
lazy from opentelemetry.sdk.resources import Resource
lazy from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
lazy from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExportResult
lazy from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode, set_span_in_context
lazy from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from capabilities.config.numbers import NUMBERS
from capabilities.rules.cache import LruCache
from capabilities.rules.gojson import replace_surrogates
from node.logger.rules.context import bind_log_ids, get_log_ids
from node.logger.rules.lines import LogOrigin, get_process_name, redact_credentials
from node.logger.rules.settings import LoggerConfig
from node.logger.rules.traceparent import TRACE_HEADER, extract_trace_id

logger = logging.getLogger(__name__)
_current: Final[contextvars.ContextVar[_OpenSpan | None]] = contextvars.ContextVar("dms_trace", default=None)
_LIBRARY: Final = "opentelemetry"
SERVER_ERROR_STATUS: Final = 500
# Some attributes repeat what another site has sent.
VALUE_MAX: Final = 256
TRACES_COUNTED: Final = 10_000
SpanKindName = Literal["INTERNAL", "CLIENT", "SERVER", "CONSUMER"]
# A dataclass loads a lazy import that a field names, even in quotes. It does not look into an alias.
type _LazySpan = Span


@dataclass(slots=True)
class _OpenSpan:
    """A span that has begun, with the id of its trace and its parent in this process."""

    span: _LazySpan
    trace: str
    outer: _OpenSpan | None
    kept: bool = False

    def keep(self) -> None:
        """Have this span sent when it ends, and its parents with it."""
        self.kept = True
        if self.outer is not None:
            self.outer.keep()


class Traces:
    """Where this process sends its spans, and how many it has sent."""

    def __init__(self) -> None:
        self._destination: tuple[str, str, int] = ("", "", 0)
        self._provider: TracerProvider | None = None
        self._lock = threading.Lock()
        self._sizes: LruCache[str, int] = LruCache(TRACES_COUNTED)
        self.sent = 0
        self.dropped = 0
        self.fault = ""

    def configure(self, config: LoggerConfig) -> None:
        """Send spans to another server, or none, from now on."""
        destination = (config.traces, config.api_key, config.interval_s) if config.traces else ("", "", 0)
        with self._lock:
            if destination == self._destination:
                return
            old, self._provider = (
                self._provider,
                self._build_provider(*destination) if config.traces else None,
            )
            self._destination, self.fault = destination, ""
        if old is not None:
            # This sends what is left, and waits for a server that does not answer.
            threading.Thread(target=old.shutdown, name="traces-end", daemon=True).start()

    def _build_provider(self, url: str, api_key: str, interval_s: int) -> TracerProvider:
        library = logging.getLogger(_LIBRARY)
        library.propagate = False
        library.handlers = [_ExportErrorHandler(self)]
        session = requests.Session()
        session.trust_env = False
        count = self._record_export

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
        attributes = {"service.name": "dmsweb", "dms.process": get_process_name(), "dms.node": LogOrigin.node}
        provider = TracerProvider(resource=Resource(attributes), shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=interval_s * 1000))
        return provider

    def _record_export(self, spans: int, *, arrived: bool, url: str) -> None:
        if arrived:
            self.sent, self.fault = self.sent + spans, ""
            return
        if not self.dropped:
            logger.warning("traces cannot be sent to %s: %s", url, self.fault)
        self.dropped += spans

    @property
    def is_enabled(self) -> bool:
        """Whether this process sends spans."""
        return self._provider is not None

    @contextmanager
    def span(
        self,
        name: str,
        *,
        start: bool = False,
        within: str = "",
        kind: SpanKindName = "INTERNAL",
        quiet: bool = False,
        **attributes: str,
    ) -> Iterator[None]:
        """Measure the block as a part of the current trace, or of the one `within`; `start`: begin one if need be.

        A `quiet` span is sent only if something comes of it (`keep`), so that a sweep may look as often as it likes.
        """
        provider, outer = self._provider, _current.get()
        if provider is None or not (start or within or outer):
            yield
            return
        links = []
        if outer is not None and within and extract_trace_id(within) != outer.trace:
            links, outer = [Link(outer.span.get_span_context())], None
        parent = (
            set_span_in_context(outer.span) if outer else _build_propagator().extract({TRACE_HEADER: within})
        )
        if (
            self._sizes.get(outer.trace if outer else extract_trace_id(within)) or 0
        ) >= NUMBERS.trace_spans_max:
            if not start:
                with _activate_span(None):
                    yield
                return
            parent, outer = Context(), None
        span = provider.get_tracer("dmsweb").start_span(
            name, parent, SpanKind[kind], _build_attributes({**get_log_ids(), **attributes}), links
        )
        opened = _OpenSpan(span, f"{span.get_span_context().trace_id:032x}", outer)
        try:
            with _activate_span(opened), bind_log_ids(trace=opened.trace):
                if not quiet:
                    keep_current_span()
                yield
        except BaseException as error:
            opened.keep()
            # A refusal is an answer, and no fault of this site.
            code = str(getattr(error, "code", "") or getattr(error, "cause", "") or type(error).__name__)
            span.set_attribute("dms.error", code)
            if getattr(error, "status", SERVER_ERROR_STATUS) >= SERVER_ERROR_STATUS:
                span.set_status(Status(StatusCode.ERROR, code))
            raise
        finally:
            if opened.kept:
                self._sizes.put(opened.trace, (self._sizes.get(opened.trace) or 0) + 1)
                span.end()


class _ExportErrorHandler(logging.Handler):
    """Keeps the last complaint of the library, which would otherwise fill the log while a server is away."""

    def __init__(self, traces: Traces) -> None:
        super().__init__(logging.WARNING)
        self._traces = traces

    def emit(self, record: logging.LogRecord) -> None:
        self._traces.fault = redact_credentials(record.getMessage())[:200]


TRACES: Final = Traces()


def carried() -> str:
    """Return the current span as a traceparent, for a wake-up, a message or a row; empty outside of a trace."""
    if (opened := _current.get()) is None:
        return ""
    opened.keep()
    carrier: dict[str, str] = {}
    _build_propagator().inject(carrier, set_span_in_context(opened.span))
    return carrier.get(TRACE_HEADER, "")


def keep_current_span() -> None:
    """Note that something has come of the current span."""
    if opened := _current.get():
        opened.keep()


def add_span_event(event: str, **attributes: str) -> None:
    """Add an event to the current span."""
    if opened := _current.get():
        opened.keep()
        opened.span.add_event(event, _build_attributes(attributes))


def set_span_attributes(*, within: str = "", **attributes: str) -> None:
    """Add what has become known to the current span and those around it; `within`: only if they are of that trace."""
    opened = _current.get()
    while opened is not None and (not within or opened.trace == extract_trace_id(within)):
        if opened.span.is_recording():
            opened.span.set_attributes(_build_attributes(attributes))
        opened = opened.outer


def _build_attributes(attributes: Mapping[str, str]) -> dict[str, str]:
    return {f"dms.{key}": replace_surrogates(value[:VALUE_MAX]) for key, value in attributes.items() if value}


def _build_propagator() -> TraceContextTextMapPropagator:
    """Return the propagator of W3C's trace context alone. The library's default one would carry baggage, too."""
    return TraceContextTextMapPropagator()


@contextmanager
def _activate_span(opened: _OpenSpan | None) -> Iterator[None]:
    token = _current.set(opened)
    try:
        yield
    finally:
        _current.reset(token)


def trace_methods[T](target: T, kind: str, *methods: str) -> T:
    """Make calls of these methods of an object spans, named after `kind` and the method."""

    def wrap(name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            with TRACES.span(f"{kind}.{name}"):
                return method(*args, **kwargs)

        return call

    for name in methods:
        setattr(target, name, wrap(name, getattr(target, name)))
    return target
