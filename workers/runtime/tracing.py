"""Handlers of Celery's signals for request ids, counts, logging and database connections."""

import logging
import threading
import time
from contextlib import AbstractContextManager
from logging.handlers import WatchedFileHandler
from typing import Any, Final

import click
from celery.signals import setup_logging, task_postrun, task_prerun
from click.core import ParameterSource
from django.db import close_old_connections

from node.logger.rules.context import REQUEST_ID, set_log_ids
from node.logger.rules.spans import TRACES
from node.logger.rules.traceparent import TRACE_HEADER
from node.status.counters import TASK_SECONDS, TASKS
from node.wake import REQUEST_HEADER

_running_tasks: Final[dict[int, tuple[float, AbstractContextManager[None] | None]]] = {}


@setup_logging.connect
def keep_logging(loglevel: int, logfile: str | None, **_: Any) -> None:
    """Keep Django's logging, which Celery would replace, and apply `--loglevel` and `--logfile` to it."""
    root = logging.getLogger()
    command = click.get_current_context(silent=True)
    if command is not None and command.get_parameter_source("loglevel") is not ParameterSource.DEFAULT:
        root.setLevel(loglevel)
        for name in ("celery.worker.strategy", "celery.worker.request", "celery.app.trace", "celery.beat"):
            logging.getLogger(name).setLevel(logging.NOTSET)
    if logfile:
        terminal, file = root.handlers[0], WatchedFileHandler(logfile)
        file.setFormatter(terminal.formatter)
        root.removeHandler(terminal)
        root.addHandler(file)


@task_prerun.connect
def refresh_task_connection(**_: Any) -> None:
    """Close the thread's connection to the database if it has failed. The task then opens another."""
    close_old_connections()


@task_prerun.connect
def start_task_trace(task: Any = None, **_: Any) -> None:
    """Set the id of the request that woke the worker, and continue its trace."""
    headers = (getattr(task.request, "headers", None) or {}) if task is not None else {}
    request_header, trace = headers.get(REQUEST_HEADER), headers.get(TRACE_HEADER)
    set_log_ids(
        request=request_header
        if isinstance(request_header, str) and REQUEST_ID.fullmatch(request_header)
        else ""
    )
    if task is not None:
        span = TRACES.span(task.name, within=trace, kind="CONSUMER") if isinstance(trace, str) else None
        if span is not None:
            span.__enter__()
        _running_tasks[threading.get_ident()] = (time.perf_counter(), span)


@task_postrun.connect
def finish_task_trace(task: Any = None, state: str = "", retval: Any = None, **_: Any) -> None:
    """Count the task and clear its request id, because the thread's next task may belong to another request."""
    started = _running_tasks.pop(threading.get_ident(), None)
    if task is not None and started is not None:
        TASKS.labels(task.name, (state or "unknown").lower()).inc()
        at, span = started
        TASK_SECONDS.labels(task.name).observe(time.perf_counter() - at)
        if span is not None:
            error = retval if isinstance(retval, BaseException) else None
            span.__exit__(type(error) if error else None, error, None)
    set_log_ids()
