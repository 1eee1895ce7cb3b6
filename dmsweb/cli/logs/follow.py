"""`logs --follow`: prints the logs of a deployment as they grow."""

from collections.abc import Mapping, Sequence

from deployments.logs.rules.frames import NOTICE, TEXT
from dmsweb.cli.logs.merged import LogPrinter
from dmsweb.client.attempt_log import AttemptLog
from dmsweb.client.follower import (
    DeploymentFollower,
    LogBegan,
    LogEnded,
    LogNotice,
    LogText,
    Waiting,
    join_lines,
)
from dmsweb.client.instances import build_log_path


def follow_logs(
    printer: LogPrinter,
    deployment_id: str,
    names: Sequence[str],
    allocation_names: set[str],
    query: Mapping[str, object],
) -> bool:
    """Print the logs until the services have ended. Return False if the end of a current instance's log is missing.

    The log of a single allocation passes byte by byte and without a name. `allocation_names` are the known ones.
    """
    session = printer.session
    printer.width = max(map(len, allocation_names), default=0)
    single_name = min(allocation_names) if len(allocation_names) == 1 else ""

    def has_prefix(log: AttemptLog) -> bool:
        return log.instance["name"] != single_name

    def print_frame(log: AttemptLog, kind: bytes, text: bytes) -> None:
        print_text = printer.print_lines if has_prefix(log) else printer.print_chunk
        print_text(log.instance, kind, text)

    is_complete, begun_instances = True, set()
    for event in join_lines(DeploymentFollower(session, deployment_id, [query], names).follow(), has_prefix):
        if session.interrupted:
            raise KeyboardInterrupt
        match event:
            case LogText(log, text):
                print_frame(log, TEXT, text)
            case LogNotice(log, text):
                print_frame(log, NOTICE, text)
            case LogBegan(log):
                if build_log_path(log.instance) in begun_instances:
                    print_frame(log, NOTICE, f"... attempt {log.number} begins\n".encode())
                begun_instances.add(build_log_path(log.instance))
            case LogEnded(log) if log.failure is not None:
                print_frame(log, NOTICE, f"... {log.describe_loss()}\n".encode())
                is_complete &= not log.instance.get("current", True)
            case Waiting(reason) if reason:
                session.output.log(f"... {reason}")
    return is_complete
