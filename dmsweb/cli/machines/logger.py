"""`logger`: how the node's processes log, and where they send log lines and traces."""

import click

from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, cli_command


@cli_command(
    "logger", help="Show how the node logs and where it sends log lines and traces. The options change it."
)
@click.option("--level", help="Lowest level to log: debug, info, warning, error or critical.")
@click.option("--interval", type=int, help="Seconds between two transmissions.")
@click.option(
    "--otlp",
    "apm_url",
    help="Send log lines and traces to this OTLP server over HTTP, such as https://host:4318; with /v1/traces at "
    'its end only traces. "" ends it.',
)
@click.option(
    "--elastic", help='Send log lines to this Elasticsearch index, such as https://host:9200/dms; "" ends it.'
)
@click.option("--api-key", help='API key for that server; "-" asks for it, "" removes it.')
def logger(
    session: Session,
    level: str | None,
    interval: int | None,
    apm_url: str | None,
    elastic: str | None,
    api_key: str | None,
) -> None:
    """Apply all given settings or none, then show the current ones."""
    if api_key == "-":
        api_key = click.prompt("API key", hide_input=True, err=True)
    settings = {
        "level": level,
        "interval": interval,
        "apm_url": apm_url,
        "url": elastic,
        "elastic_enabled": None if elastic is None else bool(elastic),
        "api_key": api_key,
    }
    if changes := {name: value for name, value in settings.items() if value is not None}:
        session.call("/dms/node/logger/config", changes)
    status = session.call("/dms/node/logger/status")

    def render(out: Output) -> None:
        out.print_line(f"level {status['level']}, lines go to {status['target'] or 'the files in log/ only'}")
        if status["target"]:
            key = "with a key" if status["api_key"] else "without a key"
            out.print_line(
                f"every {status['interval']} s, {key}; {status['sent']} sent, {status['dropped']} dropped"
            )
        if status.get("refused"):
            out.print_line(
                f"the server refused {status['refused']} of the dropped lines: {status['refusal']}"
            )
        if status["fault"]:
            out.print_line(f"the last transmission failed: {status['fault']}")
        if status.get("traces"):
            out.print_line(f"traces go to {status['traces']}; {status['spans_sent']} spans sent")
            if status["traces_fault"]:
                out.print_line(f"{status['spans_dropped']} spans were dropped: {status['traces_fault']}")

    session.show(status, render)
