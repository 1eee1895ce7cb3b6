"""How a Dockerfile is read: as the engine reads it, without what a build may not do on somebody else's machine."""

from __future__ import annotations

import pytest

from workers.executors.docker.rules.dockerfile import (
    SHELL,
    Step,
    Unbuildable,
    command_of,
    line_of,
    mounted,
    needed,
    sources_of,
    stages_of,
    steps_of,
)


def one(text: str) -> Step:
    (step,) = steps_of(text)
    return step


def named(image: str) -> str:
    return f"id({image})"


def test_lines_that_continue_become_one_and_comments_go() -> None:
    text = "\ufeff# syntax=a/b:1\r\nFROM a\r\n\r\nRUN one \\\r\n  # why\r\n\r\n && two \\  \r\n && three\r\n"
    assert [(step.line, step.word, step.rest) for step in steps_of(text)] == [
        (2, "FROM", "a"),
        (4, "RUN", "one  && two  && three"),
    ]
    # The engine must not take the next line for the rest of this one.
    assert line_of(one("ENV A=b\\ \\\n\n"), named) == "ENV A=b"


def test_only_the_stages_that_the_result_needs_are_built() -> None:
    text = (
        "ARG V=3\nFROM a AS dev\nFROM b:${V} AS Base\nFROM base AS test\nFROM c AS tools\n"
        "FROM base\nCOPY --from=TOOLS /x /x\nRUN --mount=from=0,target=/y make\n"
    )
    stages = stages_of(text, {})
    assert [(stage.base, stage.name) for stage in stages[:3]] == [("a", "dev"), ("b:3", "base"), (1, "test")]
    assert [stage.number for stage in needed(stages, "")] == [0, 1, 3, 4]
    assert [stage.number for stage in needed(stages, "test")] == [1, 2]
    assert stages_of(text, {"V": "4"})[1].base == "b:4"
    with pytest.raises(Unbuildable, match="no stage 'live'; stages: dev, base, test, tools"):
        needed(stages, "live")


def test_a_command_gets_the_arguments_of_its_build() -> None:
    assert command_of(one("RUN make $A"), SHELL, {}) == ["/bin/sh", "-c", "make $A"]
    assert command_of(one("RUN make"), ("bash", "-ec"), {"A": "b c"}) == [
        "bash",
        "-ec",
        "export A='b c'; make",
    ]
    assert command_of(one('RUN ["make", "$A"]'), SHELL, {}) == ["make", "$A"]
    assert command_of(one('RUN ["make"]'), SHELL, {"A": "b"})[2:] == ['export A=b; exec "$@"', "sh", "make"]
    assert command_of(one("RUN [ -e /x ]"), SHELL, {})[2] == "[ -e /x ]"
    script = one("RUN --network=none <<-'EOF'\n\tset -e\n\techo $((1 << 2))\n\tEOF\n")
    assert command_of(script, SHELL, {})[2] == "set -e\necho $((1 << 2))"


def test_lines_below_a_command_are_its_input() -> None:
    script = one("RUN bash -e <<EOF && cat <<'B'\necho $A\nEOF\nmore\nB\n")
    assert command_of(script, SHELL, {})[2] == "bash -e <<EOF && cat <<'B'\necho $A\nEOF\nmore\nB"
    with pytest.raises(Unbuildable, match="no line EOF ends it"):
        one("RUN <<EOF\necho\n")


def test_what_a_command_mounts_is_copied() -> None:
    text = (
        "RUN --mount=type=cache,target=/c --mount=source=uv.lock,target=uv.lock --mount=from=t,dst=/y uv sync"
    )
    assert list(mounted(one(text), named)) == ['COPY ["uv.lock", "uv.lock"]', 'COPY --from=id(t) [".", "/y"]']
    assert command_of(one(text), SHELL, {})[2] == "uv sync"


@pytest.mark.parametrize(
    ("step", "said"),
    [
        ("RUN --mount=type=secret,id=x cat /run/secrets/x", "a build gets no secrets"),
        ("RUN --security=insecure mount", "BuildKit"),
        ("RUN --network=host x", "BuildKit"),
        ("COPY --chmod=755 a /a", "give the file this mode"),
        ("ADD http://127.0.0.1:8080/ /a", "download it with RUN"),
        ('ADD ["HTTPS://x", "/a"]', "download it with RUN"),
        ("COPY --from=$X /a /a", "no variable"),
        ("COPY --chown=à--from=private /a /a", "only ASCII"),
        ("COPY <<EOF /a", "put the lines into a file"),
        ("RUN true <<EOF", "no line EOF ends it"),
        ("FROM private", "cannot ask for another one"),
        ("RUNN x", "did you mean RUN?"),
    ],
)
def test_what_cannot_be_built_is_named_with_its_line(step: str, said: str) -> None:
    with pytest.raises(Unbuildable) as refused:
        for found in steps_of(f"\n\n{step}\n"):
            list(mounted(found, named)) if found.word == "RUN" else line_of(found, named)
    assert said in str(refused.value) and str(refused.value).startswith("line 3: ")


def test_the_engine_gets_only_the_files_that_it_needs() -> None:
    lines = ["ENV A=b", "COPY --from=x /y /y", "COPY --chown=1 ./a/b.txt c*/d e$F /x", 'ADD ["g h/i", "/y"]']
    assert sources_of(lines) == ["a/b.txt", "", "", "g h/i"]
    assert sources_of(["COPY a/b/c*.txt /x"]) == ["a/b"]
    assert sources_of(["COPY . ."]) == [""]


def test_the_engine_downloads_nothing_whatever_a_variable_holds() -> None:
    assert line_of(one("ADD $U h${X} /a"), named) == "ADD ./$U ./h${X} /a"
    assert line_of(one('ADD ["${U}", "/a"]'), named) == 'ADD ["./${U}", "/a"]'
    assert (
        line_of(one('COPY --link --chown="$A:1" --from=x a /b'), named)
        == "COPY --chown=$A:1 --from=id(x) a /b"
    )
