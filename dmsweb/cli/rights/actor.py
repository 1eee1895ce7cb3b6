"""`behaviors` and `actor`: invoke any behavior from the command line.

`actor cmd PATH` takes the request as JSON, or as one option for each member of the request's schema: `--EnsembleID x`,
`--ensemble-id x` and `--ensemble_id x` mean the same. `actor msg` creates signed envelopes; `send`, `invoke` and
`broadcast` send them.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.lacking import if_answered
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.reading import read_text
from dmsweb.cli.common.session import HELP_OPTIONS, Session, verb, verbs

_LONGEST_S = NUMBERS.envelope_max_ahead_s + 10.0

DEST = click.option("--dest", "-d", default="", help="Another site: its DID, peer id, address or name.")

actor = verbs("actor", help="Invoke behaviors and send messages.")


@verb("behaviors", help="List every behavior; --json adds the schemas of its messages.")
def behaviors(session: Session) -> None:
    catalogue = session.get("/behaviors/")
    rows = [[entry["path"], entry["doc"]] for entry in catalogue["behaviors"]]
    session.show(catalogue, lambda out: out.table(table(["behavior", "what it does"], rows)))


@verb(
    "cmd",
    help="Invoke a behavior: PATH [JSON] or PATH --Member VALUE ...; with --dest SITE at another site.",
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
        session.output.line(click.get_current_context().get_help())
        session.output.line("\nPATH --help describes the members of the request.")
        return
    if set(HELP_OPTIONS) & set(arguments[:1]) or "--help" in arguments:
        _describe(session.output, _entry(session, path))
        return
    payload: dict[str, object] = {}
    if arguments:
        payload = request_of(_schema(session, path, remote=bool(dest)), arguments)
    if dest:
        request = {"Dest": dest, "Behavior": path, "Payload": payload}
        answer = session.call("/dms/node/peers/invoke", request)["Payload"]
    else:
        answer = session.call(path, payload)
    session.show(answer, lambda out: out.json(answer))


@verb("msg", help="Build and sign an envelope with a key of the keystore, and print it.", group=actor)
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
    "--cap", "tokens", default="", help="File with the tokens granted to the key, as `cap grant` prints them."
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
    from dmsweb.cli.common.signing import held_tokens, signed_envelope

    if topic and (dest or invoke_):
        raise click.UsageError("--broadcast excludes --dest and --invoke")
    document = signed_envelope(
        session,
        behavior,
        _object(payload, "the payload"),
        name=name,
        dest=dest,
        topic=topic,
        reply=invoke_,
        expiry_s=expiry_s,
        held=held_tokens(tokens) if tokens else (),
    )
    session.output.json(document)


MESSAGE = click.option(
    "--message", "-m", "message", is_flag=True, help="Print only the message of the reply."
)


def _post(session: Session, verb_: str, file: str, dest: str) -> tuple[Any, dict[str, Any]]:
    """Post the envelope in `file` to the site; return the answer and the envelope.

    The site forwards an envelope for another site to `dest`, or without `dest` to the known address of its receiver.
    """
    text = read_text(file, hint="give a file that contains an envelope")
    # The text is sent unchanged: serialising the document again could invalidate its signature.
    asked = _object(text, "the envelope")
    # The site waits for an answer until the message expires, which may take longer than other calls.
    if not dest:
        try:
            answer = session.client.send_bytes(f"/actor/{verb_}", text.encode(), timeout_s=_LONGEST_S)
        except Refusal as refusal:
            if refusal.code != "unknown_receiver":
                raise
        else:
            return answer, asked
    request = {"Dest": dest, "Verb": verb_, "Envelope": text}
    return session.call("/dms/node/peers/deliver", request, timeout_s=_LONGEST_S).get("Reply"), asked


@verb(
    "send",
    help="Send a signed envelope (a file, or - for standard input); do not wait for a reply.",
    group=actor,
)
@click.argument("envelope")
@DEST
def send(session: Session, envelope: str, dest: str) -> None:
    """Post the envelope. The answer says only that it was delivered."""
    answer, _ = _post(session, "send", envelope, dest)
    session.show(answer, lambda out: out.json(answer))


@verb(
    "invoke",
    help="Send a signed envelope and print the reply; exit code 1 if the reply is a refusal.",
    group=actor,
)
@click.argument("envelope")
@MESSAGE
@DEST
def invoke(session: Session, envelope: str, message: bool, dest: str) -> None:
    """Post the envelope, wait for the reply and verify who signed it."""
    from dmsweb.cli.common.signing import said

    reply, asked = _post(session, "invoke", envelope, dest)
    answer = said(reply, asked)
    session.output.json(answer if message else reply)
    if _refused(answer):
        session.output.problem(answer)
        session.exit(EXIT_FAILED)


@verb("broadcast", help="Send a broadcast envelope and print the replies.", group=actor)
@click.argument("envelope")
@MESSAGE
@DEST
def broadcast(session: Session, envelope: str, message: bool, dest: str) -> None:
    """Post the envelope, collect the replies and verify who signed them."""
    from dmsweb.cli.common.signing import said

    replies, asked = _post(session, "broadcast", envelope, dest)
    answers = [said(reply, asked) for reply in replies]
    session.output.json(answers if message else replies)
    for answer in filter(_refused, answers):
        session.output.problem(answer)


def _refused(answer: Any) -> bool:
    return isinstance(answer, dict) and str(answer.get("type", "")).startswith("urn:dms:problem:")


def request_of(schema: Mapping[str, Any], arguments: Sequence[str]) -> dict[str, Any]:
    """Return the request that the arguments describe: one JSON object, or an option for each member."""
    if len(arguments) == 1 and not arguments[0].startswith("-"):
        return _object(arguments[0], "the request")
    members = {_folded(name): name for name in schema.get("properties", {})}
    payload: dict[str, object] = {}
    for option, value in _options(arguments):
        name = members.get(_folded(option))
        if name is None:
            known = ", ".join(f"--{member}" for member in members.values()) or "none, the request is empty"
            raise click.UsageError(f"the request has no member {option!r}; known members: {known}")
        payload[name] = _value(schema, schema["properties"][name], value, name)
    return payload


def _options(arguments: Sequence[str]) -> Iterator[tuple[str, str | None]]:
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
            raise click.UsageError(
                f"{argument!r} follows no option; write --Member VALUE, or one JSON object"
            )
    if pending is not None:
        yield pending, None


def _value(schema: Mapping[str, Any], member: Mapping[str, Any], text: str | None, name: str) -> Any:
    kinds = set(_kinds(schema, member))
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


def _kinds(schema: Mapping[str, Any], member: Mapping[str, Any]) -> Iterator[str]:
    if "$ref" in member:
        yield from _kinds(schema, schema.get("$defs", {}).get(str(member["$ref"]).rpartition("/")[2], {}))
    for branch in (*member.get("anyOf", ()), *member.get("allOf", ()), *member.get("oneOf", ())):
        yield from _kinds(schema, branch)
    kind = member.get("type")
    if isinstance(kind, str):
        yield kind
    if "enum" in member or "const" in member:
        yield "string"


def _folded(name: str) -> str:
    return name.replace("_", "").replace("-", "").lower()


def _schema(session: Session, path: str, *, remote: bool) -> dict[str, Any]:
    """Return the schema of a request. For a remote behavior that this site does not know, return an empty one."""
    if not remote:
        return dict(_entry(session, path)["request"])
    with if_answered(session.output, f"the members of {path} are not known"):
        return dict(_entry(session, path)["request"])
    return {}


def _entry(session: Session, path: str) -> answers.CatalogueEntry:
    found = session.get("/behaviors/")["behaviors"]
    for entry in found:
        if entry["path"] == path:
            return entry
    from difflib import get_close_matches

    close = get_close_matches(path, [entry["path"] for entry in found], n=1)
    hint = f"did you mean {close[0]}?" if close else f"{DMS} behaviors lists them"
    raise Refusal("no_behavior", f"no behavior {path}", status=404, hint=hint)


def _describe(out: Output, entry: answers.CatalogueEntry) -> None:
    out.line(f"{entry['path']}\n{entry['doc']}\n")
    rows = list(_members(entry["request"], entry["request"], "--"))
    out.table(table(["member", "type", "", "what"], rows), "the request has no members")


def _members(schema: Mapping[str, Any], shape: Mapping[str, Any], before: str) -> Iterator[list[str]]:
    """Yield a line for each member of `shape`, and after an object one for each member inside it."""
    required = set(shape.get("required", ()))
    for name, member in shape.get("properties", {}).items():
        kinds = " or ".join(sorted(set(_kinds(schema, member))))
        needed = "required" if name in required else ""
        yield [f"{before}{name}", kinds, needed, str(member.get("description", ""))]
        inner = schema.get("$defs", {}).get(str(member.get("$ref", "")).rpartition("/")[2])
        if inner is not None:
            yield from _members(schema, inner, f"{'  ' if before == '--' else before}{name}.")


def _object(text: str, what: str) -> dict[str, Any]:
    try:
        document = json.loads(text)
    except ValueError as fault:
        raise click.UsageError(f"{what} is not JSON: {fault}") from None
    if not isinstance(document, dict):
        raise click.UsageError(f"{what} must be a JSON object")
    return document
