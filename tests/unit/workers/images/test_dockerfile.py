"""How a Dockerfile is read: as the engine reads it, without what a build may not do on somebody else's machine."""

import random
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from deployments.images.dockerfile import (
    SHELL,
    DockerfileError,
    Expansion,
    ExpansionError,
    Instruction,
    build_run_command,
    format_engine_line,
    list_context_sources,
    list_required_stages,
    open_expansion,
    parse_instructions,
    parse_stages,
    quote_literal,
    split_instruction_words,
)
from deployments.secrets.rules.registries import list_dockerfile_images
from workers.docker.rules.build_instructions import (
    Copy,
    RunMount,
    RunOptions,
    apply_chmod,
    parse_copy_instruction,
    parse_run_options,
    resolve_owner_ids,
)


def one(text: str) -> Instruction:
    (step,) = parse_instructions(text)
    return step


def options(text: str, **variables: str) -> RunOptions:
    with open_expansion(step := one(text), variables) as expansion:
        return parse_run_options(step, expansion, "/app")


def copy(text: str, **variables: str) -> Copy:
    with open_expansion(step := one(text), variables) as expansion:
        return parse_copy_instruction(step, expansion, "/app")


def read(text: str) -> None:
    for step in parse_instructions(text):
        with open_expansion(step, {"U": "http://127.0.0.1/"}) as expansion:
            if step.word == "RUN":
                parse_run_options(step, expansion, "/")
                build_run_command(step, SHELL, {})
            elif step.word in ("COPY", "ADD"):
                parse_copy_instruction(step, expansion, "/")
            else:
                format_engine_line(step)


def test_continuation_lines_are_joined_and_comments_dropped() -> None:
    text = "\ufeff# syntax=a/b:1\r\nFROM a\r\n\r\nRUN one \\\r\n  # why\r\n\r\n && two \\  \r\n && three\r\n"
    assert [(step.line, step.word, step.rest) for step in parse_instructions(text)] == [
        (2, "FROM", "a"),
        (4, "RUN", "one  && two  && three"),
    ]
    # The engine must not take the next line for the rest of this one.
    assert format_engine_line(one("ENV A=b\\ \\\n\n")) == "ENV A=b"


def test_only_stages_needed_by_the_target_are_built() -> None:
    text = (
        "ARG V=3\nFROM a AS dev\nFROM b:${V} AS Base\nFROM base AS test\nFROM c AS tools\n"
        "FROM base\nCOPY --from=TOOLS /x /x\nRUN --mount=from=0,target=/y make\n"
    )
    stages = parse_stages(text, {})
    assert [(stage.base, stage.name) for stage in stages[:3]] == [("a", "dev"), ("b:3", "base"), (1, "test")]
    assert [stage.number for stage in list_required_stages(stages, "")] == [0, 1, 3, 4]
    assert [stage.number for stage in list_required_stages(stages, "test")] == [1, 2]
    assert parse_stages(text, {"V": "4"})[1].base == "b:4"
    with pytest.raises(DockerfileError, match="no stage 'live'; stages: dev, base, test, tools"):
        list_required_stages(stages, "live")


def test_run_command_gets_the_build_arguments() -> None:
    assert build_run_command(one("RUN make $A"), SHELL, {}) == ["/bin/sh", "-c", "make $A"]
    assert build_run_command(one("RUN make"), ("bash", "-ec"), {"A": "b c"}) == [
        "bash",
        "-ec",
        "export A='b c'; make",
    ]
    assert build_run_command(one('RUN ["make", "$A"]'), SHELL, {}) == ["make", "$A"]
    assert build_run_command(one('RUN ["make"]'), SHELL, {"A": "b"})[2:] == [
        'export A=b; exec "$@"',
        "sh",
        "make",
    ]
    assert build_run_command(one("RUN [ -e /x ]"), SHELL, {})[2] == "[ -e /x ]"
    script = one("RUN --network=none <<-'EOF'\n\tset -e\n\techo $((1 << 2))\n\tEOF\n")
    assert build_run_command(script, SHELL, {})[2] == "set -e\necho $((1 << 2))\n"


def test_heredoc_becomes_the_input_of_its_command() -> None:
    script = one("RUN bash -e <<EOF && cat <<'B'\necho $A\nEOF\nmore\nB\n")
    assert build_run_command(script, SHELL, {})[2] == "bash -e <<EOF && cat <<'B'\necho $A\nEOF\nmore\nB"
    with pytest.raises(DockerfileError, match="no line EOF ends it"):
        one("RUN <<EOF\necho\n")


def test_a_mount_has_the_defaults_of_buildkit() -> None:
    text = (
        "RUN --mount=type=cache,target=$C --mount=source=../uv.lock,target=uv.lock --mount=FROM=t,dst=/y,rw"
        " --mount=type=secret,id=npmrc --mount=type=secret,id=key,env=KEY,required --mount=type=ssh uv sync"
    )
    assert options(text, C="/c/").mounts == (
        RunMount(kind="cache", target="/c", name="/c"),
        RunMount(kind="bind", target="/app/uv.lock", source="/uv.lock", read_only=True),
        RunMount(kind="bind", target="/y", stage="t"),
        RunMount(kind="secret", target="/run/secrets/npmrc", name="npmrc", read_only=True, mode=0o400),
        RunMount(
            kind="secret", target="", name="key", read_only=True, mode=0o400, variable="KEY", required=True
        ),
    )
    assert build_run_command(one(text), SHELL, {})[2] == "uv sync"
    # The site decides with this list who may change a deployment, and which login the build gets.
    assert list_dockerfile_images(f"FROM a\n{text} --from=other") == ["a", "t"]


@pytest.mark.parametrize(
    ("step", "said"),
    [
        ("RUN --mount=type=ssh,required git clone x", "no SSH agent"),
        ("RUN --security=insecure mount", "the rights of an ordinary container"),
        ("RUN --mount=type=cash,target=/a x", "it has bind, cache, tmpfs"),
        ("RUN --mount=type=cache x", "needs a target"),
        ("RUN --mount=target=. x", "set a WORKDIR first"),
        ("RUN --mount=target=/a,uid=1 x", "has no 'uid'"),
        ("RUN --mount=type=cache,target=/a,mode=rwx x", "such as 0755"),
        ("RUN --mount=type=cache,target=${A x", "is no variable"),
        ("COPY --chmod=999 a /a", "such as 755"),
        ("COPY --parents a /a", "COPY has --chown, --chmod"),
        ("ADD $U /a", "download it with RUN"),
        ("ONBUILD RUN <<EOF\nx\nEOF", "put the lines into a file"),
        ("ADD http://127.0.0.1:8080/ /a", "download it with RUN"),
        ('ADD ["HTTPS://x", "/a"]', "download it with RUN"),
        ("COPY --from=$X /a /a", "no variable"),
        ("COPY <<EOF\nx\nEOF", "a source and a destination"),
        ("RUN true <<EOF", "no line EOF ends it"),
        ("FROM private", "cannot ask for another one"),
        ("RUNN x", "did you mean RUN?"),
    ],
)
def test_unsupported_instruction_is_refused_with_its_line(step: str, said: str) -> None:
    with pytest.raises(DockerfileError) as refused:
        read(f"\n\n{step}\n")
    assert said in str(refused.value) and str(refused.value).startswith("line 3: ")


def test_the_engine_gets_only_the_files_that_it_needs() -> None:
    lines = ["ENV A=b", "COPY --from=x /y /y", "COPY --chown=1 ./a/b.txt c*/d e$F /x", 'ADD ["g h/i", "/y"]']
    assert list_context_sources(lines) == ["a/b.txt", "", "", "g h/i"]
    assert list_context_sources(["COPY a/b/c*.txt /x"]) == ["a/b"]
    assert list_context_sources(["COPY . ."]) == [""]


def test_copy_instructions_sent_to_the_engine_have_no_variables_or_urls() -> None:
    found = copy("ADD $A .", A="a b$C")
    assert found.format_line(found.sources[0]) == r'ADD ["\"./a b\\$C\"", "/app/"]'
    found = copy("COPY --from=x a /b")
    assert found.is_plain and found.format_line("/a", "id") == 'COPY --from=id ["/a", "/b"]'
    assert not any(copy(f"COPY {rest} /b").is_plain for rest in ("a b", "a*", "--chown=a a", "--link a"))


def test_word_splitting_and_expansion_match_the_shell() -> None:
    chance = random.Random(35)
    pieces = [
        "$A ",
        "${A}",
        "${E:-x}",
        "${E-x}",
        "${N-$A}",
        "${A:+y}",
        "${N+y}",
        "${A#*.}",
        "${A##*.}",
        "${A%.*}",
    ]
    pieces += ["${A%%.?*}", "${A/./-}", "${A//./-}", "\\$A", "a", "\\\\"]
    words = [
        "".join(
            chance.choice(("{}", '"{}"', "'{}'")).format(chance.choice(pieces).replace(" ", "."))
            for _ in range(chance.randint(1, 4))
        )
        for _ in range(300)
    ]
    variables = {"A": "a.tar.gz", "E": ""}
    script = "".join(f"printf '%s\\n' x{word}\n" for word in words)
    shown = subprocess.run(
        ["/bin/bash"], input=script, env=variables, capture_output=True, text=True, check=True
    )
    values = [Expansion(variables).expand_word(f"x{word}") for word in words]
    assert values == shown.stdout.splitlines()
    assert split_instruction_words(" ".join(words)) == words
    assert [Expansion(variables).expand_word(quote_literal(value)) for value in values] == values


@pytest.mark.parametrize("word", ["${A:-" * 1000, "$A" * 1000, "${A/*a*a*a*b/}", "${A//a/$A}"])
def test_variable_expansion_size_is_limited(word: str) -> None:
    with pytest.raises(ExpansionError, match="more than"):
        Expansion({"A": "a" * 1000}).expand_word(word)


def test_chmod_option_matches_the_chmod_program(tmp_path: Path) -> None:
    chance = random.Random(35)
    for number in range(60):
        path, mode, folder = tmp_path / str(number), chance.randrange(0o1000), number % 2 == 0
        path.mkdir() if folder else path.touch()
        path.chmod(mode)
        change = ",".join(
            chance.choice(("u", "go", "a", "ug"))
            + chance.choice("+-=")
            + chance.choice(("r", "wX", "rx", "u", ""))
            for _ in range(chance.randint(1, 3))
        )
        subprocess.run(["chmod", change, path], check=True)
        assert apply_chmod(mode, change, folder=folder) == path.stat().st_mode & 0o7777, (oct(mode), change)
        path.chmod(0o700)  # or pytest cannot delete it without root


def test_chown_owner_is_resolved_in_the_image() -> None:
    tables = ("broken\napp:x:7:8::/:\n", "staff:x:50:\n")
    owners = [resolve_owner_ids(owner, *tables) for owner in ("app", "app:staff", "5", "5:6", "nobody")]
    assert owners == [(7, 8), (7, 50), (5, 5), (5, 6), (0, 0)]


def test_any_instruction_is_read_or_refused_with_its_line() -> None:
    chance = random.Random(35)
    pieces = [
        *"\"'\\$,= \n{}[]\0é",
        "--mount=",
        "type=secret",
        "type=tmpfs",
        "target=/a",
        "size=",
        "--chmod=",
        "<<",
    ]
    pieces += ["<<-E", "\nE\n", "${U", "%", "/", ":?", "env=", "7", " a ", "--link"]
    for _ in range(5_000):
        with suppress(DockerfileError):
            read(chance.choice(("RUN ", "COPY ")) + "".join(chance.choices(pieces, k=chance.randint(1, 9))))
