"""Behaviors of the node's logging: its settings and its status."""

from pydantic import Field

from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.logger import services as logger
from node.logger.rules.sender import QUEUE
from node.logger.rules.spans import TRACES


class LoggerConfigRequest(Message):
    """The logging settings to change. A field that is left out keeps its value."""

    interval: int | None = Field(
        default=None, description="Seconds between two batches of log lines, 1 to 3600."
    )
    url: str | None = Field(
        default=None, description="Elasticsearch index, such as https://host:9200/dms; needs elastic_enabled."
    )
    level: str | None = Field(default=None, description="debug, info, warning, error or critical.")
    api_key: str | None = Field(
        default=None, description='Sent as "Authorization: ApiKey ..."; "" removes it.'
    )
    apm_url: str | None = Field(
        default=None,
        description="OTLP server (HTTP), such as https://host:4318, for traces, and for log lines without "
        'elastic_enabled. With /v1/traces or /v1/logs at its end, only for these. "" removes it.',
    )
    elastic_enabled: bool | None = Field(default=None, description="Send log lines to url.")


class LoggerConfigResponse(Message):
    """Whether the settings were changed. A refusal names every error and changes nothing."""

    ok: bool = Field(alias="OK")
    error: str = ""


class LoggerStatusResponse(Message):
    """The logging settings without the key, and what the answering process has sent."""

    ok: bool = Field(default=True, alias="OK")
    level: str
    interval: int
    url: str
    apm_url: str
    elastic_enabled: bool
    api_key: str = Field(description="(set) or empty.")
    target: str = Field(description="Address to which log lines are sent; empty: none.")
    sent: int = Field(description="Lines sent by the answering process.")
    waiting: int
    dropped: int = Field(description="Lines lost because the queue was full or the target refused them.")
    refused: int = Field(default=0, description="Dropped lines that the target refused for good.")
    refusal: str = Field(default="", description="Why the target refused the last of them.")
    fault: str = Field(description="Why the last batch failed; empty after a success.")
    traces: str = Field(default="", description="Address to which traces are sent; empty: none.")
    spans_sent: int = Field(default=0, description="Spans sent by the answering process.")
    spans_dropped: int = Field(default=0, description="Spans that the server did not take.")
    traces_fault: str = Field(default="", description="Why the last spans were not taken.")


@behavior(
    "/dms/node/logger/config",
    request=LoggerConfigRequest,
    response=LoggerConfigResponse,
    changes=True,
    audit="change how the node logs",
)
def logger_config(call: Call, request: LoggerConfigRequest) -> LoggerConfigResponse:
    """Change the node's log level and where log lines and traces go: all settings or, after an error, none."""
    changes = request.model_dump()
    changes["interval_s"] = changes.pop("interval")
    logger.update_logger_config(call.node, changes, actor=call.invoker.did)
    return LoggerConfigResponse(ok=True)


@behavior("/dms/node/logger/status", request=Empty, response=LoggerStatusResponse)
def logger_status(call: Call, request: Empty) -> LoggerStatusResponse:
    """Return how the node's processes log and where they send log lines and traces."""
    config, _ = logger.load_logger_config(call.node)
    return LoggerStatusResponse(
        level=config.level,
        interval=config.interval_s,
        url=config.url,
        apm_url=config.apm_url,
        elastic_enabled=config.elastic_enabled,
        api_key="(set)" if config.api_key else "",
        target=config.target,
        sent=QUEUE.sent,
        waiting=len(QUEUE),
        dropped=QUEUE.dropped,
        refused=QUEUE.refused,
        refusal=QUEUE.refusal,
        fault=QUEUE.fault,
        traces=config.traces,
        spans_sent=TRACES.sent,
        spans_dropped=TRACES.dropped,
        traces_fault=TRACES.fault,
    )
