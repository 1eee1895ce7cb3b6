"""Where an ensemble may name a secret, and how a log hides its value, whatever pieces the log comes in."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.keys import InvalidKeyError, PrivateKey
from capabilities.key.rules.sealing import decrypt_sealed_box, encrypt_for_key
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble, parse_ensemble_document
from deployments.ensemble.secrets import inject_secrets, list_workload_secrets
from deployments.ensemble.workload.model import Workload
from deployments.logs.rules.text import LogPiece
from deployments.secrets.rules.masking import (
    SecretMasks,
    build_secret_placeholders,
    render_placeholders,
)
from deployments.secrets.rules.registries import (
    format_login_secret_name,
    parse_image_registry,
    parse_login_registry,
)
from tests.support.deployments import factories


def ensemble(executor: str = "docker", **execution: object) -> str:
    tree = factories.make_ensemble({"one": factories.make_allocation()})
    tree["allocations"]["one"] |= {"executor": executor}
    tree["allocations"]["one"]["execution"] = {"type": executor, "cmd": ["true"], **execution}
    if executor == "docker":
        tree["allocations"]["one"]["execution"] |= {"image": "alpine"}
    return json.dumps(tree)


def test_ensemble_references_secrets_and_values_are_filled_in_only_at_start() -> None:
    text = ensemble(
        environment=["URL=db://me:${secret:PASSWORD}@db/$${x}", "LITERAL=$${secret:PASSWORD}", "A=1"],
        files=[{"path": "/etc/key", "secret": "lab/vision/KEY"}, {"path": "/a", "content": "a"}],
        registry_login={"username": "me", "password": "${secret:REGISTRY}"},
    )
    found = parse_ensemble(text).require_ensemble()
    workload = found.allocations["one"].workload
    assert list_workload_secrets(workload) == {"PASSWORD", "lab/vision/KEY", "REGISTRY"}
    assert RequestedEnsemble.from_ensemble(found).nodes[0].features >= {"secrets"}
    # The stored document, and the one that travels, mean the same.
    assert parse_ensemble_document(serialize_ensemble(found)).require_ensemble() == found
    values = {"PASSWORD": b"$${s3}${secret:A}", "lab/vision/KEY": b"\x00\xff", "REGISTRY": b"r"}
    done = inject_secrets(workload, values).document()
    assert done["environment"] == [
        "LITERAL=${secret:PASSWORD}",
        "A=1",
        "URL=db://me:$${s3}${secret:A}@db/${x}",
    ]
    assert done["files"][0] == {"path": "/etc/key", "base64": "AP8=", "mode": "0444"}
    assert done["registry_login"] == {"username": "me", "password": "r"}
    assert list_workload_secrets(Workload.from_params(done)) == set()
    with pytest.raises(Refusal, match="no text"):
        inject_secrets(workload, values | {"PASSWORD": b"\x00"})


@pytest.mark.parametrize(
    ("text", "path", "said"),
    [
        (ensemble(cmd=["echo", "${secret:A}"]), "execution.cmd[1]", "cannot be part of this text"),
        (ensemble(environment=["A=${secret:b c}"]), "execution.environment[0]", "no name of a secret"),
        (ensemble("process", environment=["A=${secret:B}"]), "execution.environment[0]", "executor docker"),
        (ensemble(files=[{"path": "/a", "secret": "../x"}]), "files[0].secret", "no name of a secret"),
        (
            ensemble(files=[{"path": "/a", "secret": "x", "content": "y"}]),
            "files[0].content",
            "exclude each other",
        ),
    ],
)
def test_secret_in_an_unsupported_field_is_an_error_at_that_path(text: str, path: str, said: str) -> None:
    (error,) = parse_ensemble(text).errors
    assert error.path.endswith(path)
    assert said in error.message


def test_compose_files_name_secrets_of_the_site() -> None:
    done = translate_compose(
        "services: {web: {image: nginx, environment: {KEY: '${secret:API}', NOT: '$${secret:API}'}, "
        "secrets: [db, {source: other, target: /etc/other}]}}\n"
        "secrets: {db: {external: true}, other: {external: true, name: lab/vision/OTHER}}"
    )
    assert (done.errors, done.not_carried) == ((), ())
    assert done.ensemble is not None
    params = done.ensemble.allocations["web"].workload.document()
    assert params["environment"] == ["NOT=${secret:API}"]
    assert params["secret_environment"] == ["KEY=${secret:API}"]
    assert params["files"] == [
        {"path": "/run/secrets/db", "secret": "db"},
        {"path": "/etc/other", "secret": "lab/vision/OTHER"},
    ]


@pytest.mark.parametrize(
    ("image", "host", "name"),
    [
        ("nginx", "docker.io", "login.docker.io"),
        ("lab/tool:1", "docker.io", "login.docker.io"),
        ("ghcr.io/lab/tool", "ghcr.io", "login.ghcr.io"),
        ("10.0.0.5:5000/tool@sha256:00", "10.0.0.5:5000", "login.10.0.0.5_5000"),
        ("localhost/tool", "localhost", "login.localhost"),
    ],
)
def test_login_secret_name_is_derived_from_the_registry_of_an_image(image: str, host: str, name: str) -> None:
    assert (parse_image_registry(image), format_login_secret_name(host), parse_login_registry(name)) == (
        host,
        name,
        host,
    )


def test_capitalized_first_segment_is_a_registry_as_in_docker() -> None:
    assert parse_image_registry("Printer/tool") == "Printer"
    assert parse_login_registry("API_KEY") == ""


SEED = b"0123456789abcdef"
KEY = b"-----BEGIN KEY-----\n" + b"x1y2" * 50 + b"\nshort\n-----END KEY-----\n"
VALUES = (b"hunter2-hunter2", b"hunter2-", b"hunter2", b"4711", KEY)
COVERS = SecretMasks(tuple(pair for value in VALUES for pair in build_secret_placeholders(value, SEED)))


def joined(batches: object) -> bytes:
    return b"".join(piece[2] for batch in batches for piece in batch)  # type: ignore[attr-defined]


@given(
    st.lists(st.integers(0, 600), max_size=12), st.lists(st.sampled_from([*VALUES, b"hunter", b"\n", b"***"]))
)
def test_log_masks_secret_values_across_any_chunk_boundary(cuts: list[int], words: list[bytes]) -> None:
    text = b" ".join(words)
    ends = sorted({min(cut, len(text)) for cut in cuts} | {0, len(text)})
    pieces: list[LogPiece] = [
        (number + 1, 1, text[start:end])
        for number, (start, end) in enumerate(zip(ends, ends[1:], strict=False))
    ]
    stored = [piece for batch in COVERS.mask_log([[piece] for piece in pieces]) for piece in batch]
    hidden = joined([stored])
    assert not any(line in hidden for value in VALUES for line in value.split(b"\n") if line)
    assert len(hidden) == len(text)
    # Each byte keeps its time, because a reader's position is a time and a number of bytes.
    assert [(at, len(data)) for at, _, data in _merged(stored)] == [
        (at, len(data)) for at, _, data in pieces if data
    ]
    again = [[piece] for piece in stored]
    assert joined(render_placeholders(again, lambda: COVERS, exact=True)) == text
    told = joined(render_placeholders(again, lambda: COVERS))
    assert not any(new in told for _, new in COVERS.pairs)
    assert COVERS.mask_text(text.decode()) == told.decode()


def _merged(pieces: list[LogPiece]) -> list[LogPiece]:
    found: list[LogPiece] = []
    for at, number, data in pieces:
        if found and found[-1][0] == at:
            data = found.pop()[2] + data
        found.append((at, number, data))
    return found


def test_output_that_cannot_start_a_secret_is_not_buffered() -> None:
    first, rest = COVERS.mask_log([[(1, 1, b"password: "), (2, 2, b"a hunter")]])
    assert first == [(1, 1, b"password: "), (2, 2, b"a ")]
    assert rest == [(2, 2, b"hunter")]  # with the end of the log


def test_adding_or_removing_masks_leaves_other_output_unchanged() -> None:
    (_, stand_in), *_ = COVERS.pairs
    seen = iter([SecretMasks(), COVERS, SecretMasks()])
    log: list[list[LogPiece]] = [[(1, 1, b"a * b\n")], [(2, 1, stand_in + b"\n")], [(3, 1, b"***\n")]]
    assert joined(render_placeholders(log, lambda: next(seen))) == b"a * b\n***\n***\n"


def test_only_the_key_holder_can_decrypt_a_sealed_box() -> None:
    reader, other = PrivateKey.generate(), PrivateKey.generate()
    sealed = encrypt_for_key(reader.public, b"value")
    assert b"value" not in sealed
    assert decrypt_sealed_box(reader, sealed) == b"value"
    for key, data in ((other, sealed), (reader, sealed[:-1]), (reader, b"")):
        with pytest.raises(InvalidKeyError):
            decrypt_sealed_box(key, data)
