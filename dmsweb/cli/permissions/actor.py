"""`behaviors` and `actor`: invoke any behavior from the command line.

`actor cmd PATH` takes the request as JSON, or as one option for each member of the request's schema: `--EnsembleID x`,
`--ensemble-id x` and `--ensemble_id x` mean the same. `actor msg` creates signed envelopes; `send`, `invoke` and
`broadcast` send them.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
lazy from difflib import get_close_matches

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import EXIT_FAILED, Output, build_table
from dmsweb.cli.common.session import HELP_OPTIONS, Session, cli_command, create_command_group
from dmsweb.cli.common.text_files import read_text
from dmsweb.client import answers
from dmsweb.client.session import warn_on_refusal
lazy from dmsweb.cli.common.signing import build_signed_envelope, read_token_file, verify_and_unwrap_reply

_REPLY_TIMEOUT_S = NUMBERS.envelope_max_ahead_s + 10.0

DEST = click.option("--dest", "-d", default="", help="Another site: its DID, peer id, address or name.")

actor = create_command_group("actor", help="Invoke behaviors and send messages.")


@cli_command("behaviors", help="List every behavior; --json adds the schemas of its messages.")
def behaviors(session: Session) -> None:
    catalogue = session.get("/behaviors/")
    rows = [[entry["path"], entry["doc"]] for entry in catalogue["behaviors"]]
    session.show(catalogue, lambda out: out.print_table(build_table(["behavior", "what it does"], rows)))


@cli_command(
    "cmd",
    help="Invoke a behavior: PATH [JSON] or PATH --Field VALUE ...; with --dest SITE at another site.",
    group=actor,
    context_settings={"ignore_unknown_options": True},
    add_help_option=False,
)
@click.argument("path")
@DEST
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def cmd(session: Session, path: str, arguments: tuple[str, ...], dest: str) -> None:
    """Invoke the behavior PATH here or at another site, with the request that the arguments describe."""
    if path in HELP_OPTIONS:
        session.output.print_line(click.get_current_context().get_help())
        session.output.print_line("\nPATH --help describes the fields of the request.")
        return
    if set(HELP_OPTIONS) & set(arguments[:1]) or "--help" in arguments:
        _print_behavior_help(session.output, _fetch_catalogue_entry(session, path))
        return
    payload: dict[str, object] = {}
    if arguments:
        payload = parse_behavior_request(_fetch_request_schema(session, path, remote=bool(dest)), arguments)
    if dest:
        request = {"Dest": dest, "Behavior": path, "Payload": payload}
        response = session.call("/dms/node/peers/invoke", request)["Payload"]
    else:
        response = session.call(path, payload)
    session.show(response, lambda out: out.print_json(response))


@cli_command("msg", help="Build and sign an envelope with a key of the keystore, and print it.", group=actor)
@click.argument("behavior")
@click.argument("payload", default="{}")
@click.option(
    "--context",
    "-c",
    "name",
    default="dms",
    show_default=True,
    help="Key that signs the envelope; ledger for a key on a hardware wallet.",
)
@click.option(
    "--dest",
    "-d",
    default="",
    help="Receiver: handle (JSON), DID, address or name; default: this site's node.",
)
@click.option(
    "--broadcast", "-b", "topic", default="", help="Topic of a broadcast; excludes --dest and --invoke."
)
@click.option("--invoke", "-i", "invoke_", is_flag=True, help="Ask for a reply.")
@click.option(
    "--expiry",
    "-e",
    "expiry_s",
    type=click.FloatRange(0, 600),
    default=None,
    help="Seconds until the envelope expires; default: 30, with a hardware wallet 300.",
)
@click.option(
    "--cap",
    "tokens",
    default="",
    help="File with the tokens granted to the key, as `people cap grant` prints them.",
)
def msg(
    session: Session,
    behavior: str,
    payload: str,
    name: str,
    dest: str,
    topic: str,
    invoke_: bool,
    expiry_s: float | None,
    tokens: str,
) -> None:
    """Print a signed envelope for `send`, `invoke` or `broadcast`."""
    if topic and (dest or invoke_):
        raise click.UsageError("--broadcast excludes --dest and --invoke")
    document = build_signed_envelope(
        session,
        behavior,
        _parse_json_object(payload, "the payload"),
        name=name,
        dest=dest,
        topic=topic,
        reply=invoke_,
        expiry_s=expiry_s,
        held=read_token_file(tokens) if tokens else (),
    )
    session.output.print_json(document)


MESSAGE = click.option(
    "--message", "-m", "message", is_flag=True, help="Print only the message of the reply."
)


def _post_envelope(session: Session, method: str, file: str, dest: str) -> tuple[Any, dict[str, Any]]:
    """Post the envelope in `file` to the site; return the answer and the envelope.

    The site forwards an envelope for another site to `dest`, or without `dest` to the known address of its receiver.
    """
    text = read_text(file, hint="give a file that contains an envelope")
    # The text is sent unchanged: serialising the document again could invalidate its signature.
    sent_envelope = _parse_json_object(text, "the envelope")
    # The site waits for an answer until the message expires, which may take longer than other calls.
    if not dest:
        try:
            response = session.client.send_bytes(
                f"/actor/{method}", text.encode(), timeout_s=_REPLY_TIMEOUT_S
            )
        except Refusal as refusal:
            if refusal.code != "unknown_receiver":
                raise
        else:
            return response, sent_envelope
    request = {"Dest": dest, "Verb": method, "Envelope": text}
    return session.call("/dms/node/peers/deliver", request, timeout_s=_REPLY_TIMEOUT_S).get(
        "Reply"
    ), sent_envelope


@cli_command(
    "send",
    help="Send a signed envelope (a file, or - for standard input); do not wait for a reply.",
    group=actor,
)
@click.argument("envelope")
@DEST
def send(session: Session, envelope: str, dest: str) -> None:
    """Post the envelope. The answer says only that it was delivered."""
    response, _ = _post_envelope(session, "send", envelope, dest)
    session.show(response, lambda out: out.print_json(response))


@cli_command(
    "invoke",
    help="Send a signed envelope and print the reply; exit code 1 if the reply is a refusal.",
    group=actor,
)
@click.argument("envelope")
@MESSAGE
@DEST
def invoke(session: Session, envelope: str, message: bool, dest: str) -> None:
    """Post the envelope, wait for the reply and verify who signed it."""
    reply, sent_envelope = _post_envelope(session, "invoke", envelope, dest)
    response = verify_and_unwrap_reply(reply, sent_envelope)
    session.output.print_json(response if message else reply)
    if _is_problem_document(response):
        session.output.print_problem(response)
        session.exit(EXIT_FAILED)


@cli_command("broadcast", help="Send a broadcast envelope and print the replies.", group=actor)
@click.argument("envelope")
@MESSAGE
@DEST
def broadcast(session: Session, envelope: str, message: bool, dest: str) -> None:
    """Post the envelope, collect the replies and verify who signed them."""
    replies, sent_envelope = _post_envelope(session, "broadcast", envelope, dest)
    answers = [verify_and_unwrap_reply(reply, sent_envelope) for reply in replies]
    session.output.print_json(answers if message else replies)
    for response in filter(_is_problem_document, answers):
        session.output.print_problem(response)


def _is_problem_document(response: Any) -> bool:
    return isinstance(response, dict) and str(response.get("type", "")).startswith("urn:dms:problem:")


def parse_behavior_request(schema: Mapping[str, Any], arguments: Sequence[str]) -> dict[str, Any]:
    """Return the request that the arguments describe: one JSON object, or an option for each member."""
    if len(arguments) == 1 and not arguments[0].startswith("-"):
        return _parse_json_object(arguments[0], "the request")
    fields = {_normalize_name(name): name for name in schema.get("properties", {})}
    payload: dict[str, object] = {}
    for option, value in _iter_options(arguments):
        name = fields.get(_normalize_name(option))
        if name is None:
            valid_options = (
                ", ".join(f"--{field}" for field in fields.values()) or "none, the request is empty"
            )
            raise click.UsageError(f"the request has no field {option!r}; known fields: {valid_options}")
        payload[name] = _parse_field_value(schema, schema["properties"][name], value, name)
    return payload


def _iter_options(arguments: Sequence[str]) -> Iterator[tuple[str, str | None]]:
    """Yield the name and value of each option: `--name value`, `--name=value`, or `--flag` with the value None."""
    pending: str | None = None  # an option whose value may follow
    for argument in arguments:
        if argument.startswith("--"):
            if pending is not None:
                yield pending, None
            pending, equals, value = argument[2:].partition("=")
            if equals:
                yield pending, value
                pending = None
        elif pending is not None:
            yield pending, argument
            pending = None
        else:
            raise click.UsageError(f"{argument!r} follows no option; write --Field VALUE, or one JSON object")
    if pending is not None:
        yield pending, None


def _parse_field_value(
    schema: Mapping[str, Any], field: Mapping[str, Any], text: str | None, name: str
) -> Any:
    kinds = set(_iter_json_types(schema, field))
    if text is None:
        if "boolean" in kinds:
            return True
        raise click.UsageError(f"--{name} needs a value")
    if kinds <= {"string", "null"} and kinds:
        return text
    try:
        value = json.loads(text)
    except ValueError:
        if "string" in kinds or not kinds:
            return text
        raise click.UsageError(f"--{name}: {text[:80]!r} is not {' or '.join(sorted(kinds))}") from None
    # A text that looks like a number stays text if the member does not accept a number.
    if isinstance(value, int | float) and not isinstance(value, bool) and not kinds & {"integer", "number"}:
        return text if "string" in kinds else value
    return value


def _iter_json_types(schema: Mapping[str, Any], field: Mapping[str, Any]) -> Iterator[str]:
    if "$ref" in field:
        yield from _iter_json_types(
            schema, schema.get("$defs", {}).get(str(field["$ref"]).rpartition("/")[2], {})
        )
    for branch in (*field.get("anyOf", ()), *field.get("allOf", ()), *field.get("oneOf", ())):
        yield from _iter_json_types(schema, branch)
    kind = field.get("type")
    if isinstance(kind, str):
        yield kind
    if "enum" in field or "const" in field:
        yield "string"


def _normalize_name(name: str) -> str:
    return name.replace("_", "").replace("-", "").lower()


def _fetch_request_schema(session: Session, path: str, *, remote: bool) -> dict[str, Any]:
    """Return the schema of a request. For a remote behavior that this site does not know, return an empty one."""
    if not remote:
        return dict(_fetch_catalogue_entry(session, path)["request"])
    with warn_on_refusal(session.output, f"the fields of {path} are not known"):
        return dict(_fetch_catalogue_entry(session, path)["request"])
    return {}


def _fetch_catalogue_entry(session: Session, path: str) -> answers.CatalogueEntry:
    catalogue = session.get("/behaviors/")["behaviors"]
    for entry in catalogue:
        if entry["path"] == path:
            return entry
    close = get_close_matches(path, [entry["path"] for entry in catalogue], n=1)
    hint = f"did you mean {close[0]}?" if close else f"{DMS} behaviors lists them"
    raise Refusal("no_behavior", f"no behavior {path}", status=404, hint=hint)


def _print_behavior_help(out: Output, entry: answers.CatalogueEntry) -> None:
    out.print_line(f"{entry['path']}\n{entry['doc']}\n")
    rows = list(_iter_field_rows(entry["request"], entry["request"], "--"))
    out.print_table(build_table(["field", "type", "", "what"], rows), "the request has no fields")


def _iter_field_rows(schema: Mapping[str, Any], shape: Mapping[str, Any], prefix: str) -> Iterator[list[str]]:
    """Yield a line for each member of `shape`, and after an object one for each member inside it."""
    required = set(shape.get("required", ()))
    for name, field in shape.get("properties", {}).items():
        kinds = " or ".join(sorted(set(_iter_json_types(schema, field))))
        needed = "required" if name in required else ""
        yield [f"{prefix}{name}", kinds, needed, str(field.get("description", ""))]
        inner = schema.get("$defs", {}).get(str(field.get("$ref", "")).rpartition("/")[2])
        if inner is not None:
            yield from _iter_field_rows(schema, inner, f"{'  ' if prefix == '--' else prefix}{name}.")


def _parse_json_object(text: str, what: str) -> dict[str, Any]:
    try:
        document = json.loads(text)
    except ValueError as error:
        raise click.UsageError(f"{what} is not JSON: {error}") from None
    if not isinstance(document, dict):
        raise click.UsageError(f"{what} must be a JSON object")
    return document
