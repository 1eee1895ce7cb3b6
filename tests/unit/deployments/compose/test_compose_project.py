"""A project of compose files is read as compose reads it: variables, several files, `extends`, `include`."""

from typing import Any

import pytest

from deployments.compose.notes import Translation
from deployments.compose.project.dotenv import DotenvSyntaxError, read_dotenv, read_raw_env_file
from deployments.compose.translation import find_compose_service_names, translate_compose


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("A=b", "b"),
        ("A = b  ", "b"),
        ("\texport A=b", "b"),
        ("A: b", "b"),
        ("A=b=c:d", "b=c:d"),
        ("A=b # c", "b"),
        ("A=b#c", "b#c"),
        ("A=#b", "#b"),
        ("A= # c", ""),
        ("A=", ""),
        ('A="b # c" # d', "b # c"),
        ("A='b\\'c $X'", "b'c $X"),
        ('A="b\\"c\\td\\\\n\\0101"', 'b"c\td\\nA'),
        ('A="\\x \\u12e4"', "\\x \\u12e4"),
        ('A="one\r\ntwo"', "one\ntwo"),
        ("A=\\t", "\\t"),
        ("A=$X-${X}", "1-1"),
        ("X=2\nA=$X", "1"),
        ("B=2\nA=${B}/${C:-${B}}", "2/2"),
        ('A="$$X \\$X"', "$X $X"),
        ("A=^a$", "^a$"),
        ('A={"a": 1}', '{"a": 1}'),
        ("\ufeffA=b", "b"),
        ("# x\n\n  # y\nB\nA=b", "b"),
        ("A=${J:-{\"a\": {}}}", '{"a": {}}'),
    ],
)  # fmt: skip
def test_dotenv_value_is_parsed_as_compose_does(text: str, value: str) -> None:
    assert read_dotenv(text, {"X": "1"})["A"] == value


def test_dotenv_name_without_a_value_takes_it_from_the_environment() -> None:
    assert read_dotenv("X\nY\na.b-c=1\n", {"X": "1"}) == {"X": "1", "a.b-c": "1"}


@pytest.mark.parametrize(
    ("text", "line", "said"),
    [
        ("A=1\nB='x\ny\n", 2, "not closed"),
        ("A=1\n\nMY NAME=x\n", 3, "'MY NAME' has a blank"),
        ("A=1\n%x=1", 2, "no assignment"),
        ("A=${B:?tell me}", 1, "tell me"),
    ],
)
def test_a_dotenv_that_cannot_be_read_names_its_line(text: str, line: int, said: str) -> None:
    with pytest.raises(DotenvSyntaxError, match=said) as fault:
        read_dotenv(text)
    assert fault.value.line == line


def test_raw_env_file_is_read_without_quoting_or_interpolation() -> None:
    text = "# c\nA='x $Y' # z\r\n  B=\nX\nU\n"
    assert read_raw_env_file(text, {"X": "1"}) == {"A": "'x $Y' # z", "B": "", "X": "1"}


def read(text: str, files: dict[str, str | bytes] | None = None, **options: Any) -> Translation:
    beside = {name: text.encode() if isinstance(text, str) else text for name, text in (files or {}).items()}
    return translate_compose(
        text,
        project="shop",
        contents=lambda name: beside.get(name.removeprefix("./")),
        **({"environ": {}} | options),
    )


def params(done: Translation, name: str = "web") -> dict[str, Any]:
    assert done.ensemble is not None, done.errors
    found: dict[str, Any] = done.ensemble.allocations[name].workload.document()
    return found


def variables(done: Translation, name: str = "web") -> dict[str, str]:
    return dict(entry.split("=", 1) for entry in params(done, name)["environment"])


def test_variable_precedence_follows_compose() -> None:
    """The caller's come first, then later env files; `environment` stands over `env_file`."""
    done = read(
        """
services:
  web:
    image: a:${TAG}
    environment: {OWN: "1", EMPTY: "", GONE: }
    env_file: [one.env, {path: two.env, format: raw}, {path: none.env, required: false}]
""",
        {
            ".env": "TAG=${CALLER}-file\nCALLER=mine\n",
            "one.env": "A=${TAG}/${OWN}\nB=one\nOWN=2\nEMPTY=x\nGONE=x\n",
            "two.env": "B='two $TAG'\n",
        },
        environ={"CALLER": "yours"},
    )
    assert params(done)["image"] == "a:yours-file"
    assert variables(done) == {"A": "yours-file/1", "B": "'two $TAG'", "OWN": "1", "EMPTY": ""}
    assert [problem.path for problem in done.not_carried] == ["services.web.environment.GONE"]


def test_dotenv_supplies_paths_and_multiline_values() -> None:
    done = read(
        'services: {db: {image: a, env_file: .env, environment: {K: "$KEY"}, volumes: ["${PLACE}:/data"]}}',
        {".env": 'ROOT=/srv/shop\nPLACE=${ROOT}/db\nKEY="-- begin\nabc\n-- end"\nAFTER=yes\n'},
    )
    assert variables(done, "db") == {
        "ROOT": "/srv/shop",
        "PLACE": "/srv/shop/db",
        "KEY": "-- begin\nabc\n-- end",
        "AFTER": "yes",
        "K": "-- begin\nabc\n-- end",
    }
    assert done.ensemble and done.ensemble.allocations["db"].volumes[0].src == "/srv/shop/db"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_on_windows_are_parsed_the_same(encoding: str) -> None:
    text = "services:\r\n  web:\r\n    image: a\r\n    environment:\r\n    - N=${N}\r\n    - M=$M\r\n"
    done = translate_compose(
        text.encode(encoding), contents={".env": "N=é ü\r\nM=2\r\n".encode(encoding)}.get, environ={}
    )
    assert variables(done) == {"N": "é ü", "M": "2"}


@pytest.mark.parametrize(
    ("files", "place", "said"),
    [
        ({".env": "A=1\nB='2\n"}, (".env", 2), "not closed"),
        ({".env": "A=1\nB=caf\xe9\n".encode("cp1252")}, (".env", 2), "byte 0xe9 is not UTF-8"),
        ({"web.env": "a b=1\n"}, ("web.env", 1), "has a blank"),
        ({"more.yml": "services:\n  web:\n   image: [\n"}, ("more.yml", 4), "not YAML"),
    ],
)
def test_error_in_another_file_names_that_file_and_line(
    files: dict[str, str | bytes], place: tuple[str, int], said: str
) -> None:
    more = [("more.yml", files["more.yml"])] if "more.yml" in files else []
    done = read("services: {web: {image: a, env_file: [{path: web.env, required: false}]}}", files, more=more)
    assert [((error.file, error.line), said in error.message) for error in done.errors] == [(place, True)]


BASE = """
services:
  web:
    image: a
    command: [serve, --fast]
    environment: {A: "1", B: "1"}
    ports: ["20001:80"]
    volumes: ["data:/data", "logs:/logs"]
    depends_on: [db]
    healthcheck: {test: [CMD, a], interval: 5s}
    dns: 10.0.0.1
  db: {image: b}
volumes: {data: {}, logs: {}, other: {}}
"""


def test_override_file_changes_only_the_fields_it_names() -> None:
    over = """
services:
  web:
    command: serve
    environment: [B=2, C=3]
    ports: ["20002:81", "20001:80"]
    volumes: ["other:/data:ro"]
    depends_on: {cache: {condition: service_started}}
    healthcheck: {test: [CMD, b]}
  cache: {image: c}
"""
    done = read(BASE, more=[("over.yml", over)])
    web = done.ensemble.allocations["web"]  # type: ignore[union-attr]
    assert (params(done)["cmd"], variables(done)) == (["serve"], {"A": "1", "B": "2", "C": "3"})
    assert {volume.mount_destination: volume.src for volume in web.volumes} == {
        "/data": "shop_other",
        "/logs": "shop_logs",
    }
    assert (web.depends_on, web.healthcheck.exec) == (("db", "cache"), ("b",))
    assert [port.public for port in done.ensemble.nodes["node1"].ports] == [20001, 20002]  # type: ignore[union-attr]


def test_override_file_can_remove_and_replace_values() -> None:
    over = """
services:
  web: {ports: !reset [], environment: !override {C: "3"}, depends_on: !reset null}
  db: !reset null
"""
    done = read(BASE, more=[("over.yml", over)])
    assert list(done.ensemble.allocations) == ["web"]  # type: ignore[union-attr]
    assert variables(done) == {"C": "3"}
    assert not done.ensemble.nodes["node1"].ports  # type: ignore[union-attr]


def test_incompatible_forms_of_a_field_in_two_files_are_refused() -> None:
    done = read(BASE, more=[("over.yml", "services:\n  web:\n    ports: {a: b}\n")])
    assert [(error.file, error.line, error.path) for error in done.errors] == [
        ("over.yml", 3, "services.web.ports")
    ]


def test_extends_inherits_fields_and_dependencies() -> None:
    done = read(
        """
services:
  db: {image: b}
  web: {extends: {file: common/base.yml, service: app}, environment: {B: "2"}}
""",
        {
            "common/base.yml": """
services:
  app: {extends: {service: all}, image: a, depends_on: [db], env_file: app.env}
  all: {extends: {file: ../all.yml, service: x}, environment: {B: "1"}}
""",
            "common/app.env": "A=1\n",
            "all.yml": "services: {x: {stop_signal: SIGINT}}",
        },
    )
    assert done.ensemble and done.ensemble.allocations["web"].depends_on == ("db",)
    assert (variables(done), params(done)["stop_signal"]) == ({"A": "1", "B": "2"}, "SIGINT")


def test_included_files_have_their_own_folder_and_variables() -> None:
    done = read(
        """
include:
  - db/compose.yaml
  - {path: [cache/compose.yaml, cache/more.yaml], env_file: cache.env}
services:
  web: {image: a, depends_on: [db, cache]}
""",
        {
            "db/compose.yaml": 'services: {db: {image: "b:$TAG", env_file: db.env, volumes: ["./rows:/rows"]}}',
            "db/.env": "TAG=7\n",
            "db/db.env": "PASSWORD=x\n",
            "cache/compose.yaml": 'services: {cache: {image: "c:$TAG"}}',
            "cache/more.yaml": "services: {cache: {command: serve}}",
            "cache.env": "TAG=8\n",
        },
    )
    assert (params(done, "db")["image"], variables(done, "db")) == ("b:7", {"PASSWORD": "x"})
    assert (params(done, "cache")["image"], params(done, "cache")["cmd"]) == ("c:8", ["serve"])
    assert done.ensemble and done.ensemble.allocations["db"].volumes[0].src == "shop_rows"


def test_files_that_include_each_other_are_refused() -> None:
    done = read("include: [b.yml]", {"b.yml": "include: [b.yml]\nservices: {a: {image: a}}"})
    assert "circle" in done.errors[0].message


def test_project_name_follows_compose_rules() -> None:
    """COMPOSE_PROJECT_NAME, also in `.env`, then `name`, then the folder."""

    def prefix(text: str, **options: Any) -> str:
        done = read(text + "services: {a: {image: a, volumes: ['x:/x']}}", **options)
        assert done.ensemble
        return done.ensemble.allocations["a"].volumes[0].src

    assert prefix("") == "shop_x"
    assert prefix("name: named\n") == "named_x"
    assert prefix("name: named\n", files={".env": "COMPOSE_PROJECT_NAME=given\n"}) == "given_x"


@pytest.mark.parametrize(
    "name", ["test", "dns", "command", "build", "labels", "networks", "logging", "ulimits"]
)
def test_service_named_like_a_compose_field_is_merged_normally(name: str) -> None:
    base = "services: {NAME: {image: a, command: [x], environment: {A: b}, volumes: ['NAME:/x']}}\nvolumes: {NAME: }"
    over = "services: {NAME: {image: b, environment: {C: d}}}\nvolumes: {NAME: {name: kept}}"
    done = read(base.replace("NAME", name), more=[("over.yml", over.replace("NAME", name))])
    assert (params(done, name)["image"], params(done, name)["cmd"]) == ("b", ["x"])
    assert variables(done, name) == {"A": "b", "C": "d"}
    assert done.ensemble and done.ensemble.allocations[name].volumes[0].src == "kept"


def test_the_documents_of_one_file_are_merged_as_files_are() -> None:
    over = "services: {web: {command: other, ports: !reset []}, cache: {image: c}}\n"
    apart, together = read(BASE, more=[("over.yml", over)]), read(f"---{BASE}---\n{over}---\n")
    assert params(together)["cmd"] == ["other"]
    assert together.ensemble == apart.ensemble
    assert find_compose_service_names(f"name: x\n---{BASE}---\n{over}") == ["cache", "db", "web"]


def test_a_later_file_may_be_empty() -> None:
    assert params(read(BASE, more=[("over.yml", "# nothing yet\n")])) == params(read(BASE))


@pytest.mark.parametrize(
    ("head", "environ", "name"),
    [
        ("", {}, "shop"),
        ("name: My.App\n", {}, "myapp"),
        ("name: ${COMPOSE_PROJECT_NAME:-usual}\n", {}, "usual"),
        ("name: first\n---\nname: second\n", {}, "second"),
        ("name: named\n", {"COMPOSE_PROJECT_NAME": "given"}, "given"),
    ],
)
def test_project_name_is_available_as_a_variable(head: str, environ: dict[str, str], name: str) -> None:
    text = "services: {web: {image: a, env_file: e, environment: [A=$COMPOSE_PROJECT_NAME, COMPOSE_PROJECT_NAME]}}"
    done = read(head + text, {"e": "B=${COMPOSE_PROJECT_NAME}"}, environ=environ)
    assert variables(done) == {"A": name, "B": name, "COMPOSE_PROJECT_NAME": name}
    assert not done.not_carried


def test_reset_tag_applies_to_earlier_files_and_the_extended_service() -> None:
    over = "services: {db: {image: b, user: x}, web: {extends: db, user: !reset null, dns: !reset []}}"
    assert {"user", "dns"}.isdisjoint(params(read(BASE, more=[("over.yml", over)])))


def test_a_service_extends_an_included_one() -> None:
    done = read(
        "include: [b.yml]\nservices: {web: {extends: b}}", {"b.yml": "services: {b: {image: b, user: x}}"}
    )
    assert params(done)["user"] == "x"


@pytest.mark.parametrize(
    ("written", "ours", "theirs"),
    [
        ("True", "true", None),
        ("8080", "8080", None),
        ("0", "0", None),
        ("1.5", "1.5", None),
        ("'022'", "022", None),
        ("022", "022", "18"),
        ("089", "089", "89"),
        ("1.10", "1.10", "1.1"),
        ("1234567.5", "1234567.5", "1.2345675e+06"),
    ],
)
def test_number_that_compose_would_format_differently_is_reported(
    written: str, ours: str, theirs: str | None
) -> None:
    done = read(f"services: {{web: {{image: a, environment: {{A: {written}}}}}}}")
    assert variables(done) == {"A": ours}
    assert [note.message.split()[-3] for note in done.not_carried] == ([theirs] if theirs else [])
