"""`build`: the uploaded folder from which the node that runs a container makes its image."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Self

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.reader import FieldReader, open_field_reader
from deployments.ensemble.fields.records import FieldType, Record, declare_field
from deployments.ensemble.names import VARIABLE
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text import tree
from deployments.ensemble.workload import options
from deployments.ensemble.workload.files import SECRET_NAME
from deployments.formats.entries import is_digest

# Members that the translator and the command line write.
BUILD, CONTEXT, SECRETS = "build", "context", "secrets"
DOCKERFILE: Final = "Dockerfile"
DOCKERFILE_MAX_BYTES: Final = 1 << 20
_INSIDE: Final = TextRule(
    lambda path: not path.startswith("/") and ".." not in path.split("/"),
    "such as docker/Dockerfile",
    "does not lie in the folder",
)
_STAGE: Final = TextRule(
    "[A-Za-z0-9][A-Za-z0-9_.-]{0,127}", "the name after AS in the Dockerfile", "is no name of a stage"
)


@dataclass(frozen=True, kw_only=True)
class BuildSecret(Record):
    """A value that `RUN --mount=type=secret` can read."""

    WHAT, REQUIRED = "a secret of a build", ("id",)

    id: str = declare_field(
        field_types.text(required="its name in `RUN --mount=type=secret,id=NAME`"),
        "its name in the Dockerfile",
    )
    secret: str = declare_field(field_types.text(SECRET_NAME), "the name of a secret of the site")
    content: str | None = declare_field(
        field_types.CONTENT, "the value itself, which the ensemble then keeps"
    )
    # The value of `secret`. Only the node that builds fills it in, so people cannot write it.
    base64: str = declare_field(field_types.text(schema={}))

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Report one that has no value, or two."""
        if (reader.find("secret") is None) == (reader.find("content") is None):
            reader.error(
                "secret", "it needs either `secret` or `content`", "name a secret of the site: `secret: NAME`"
            )
        return self


def _find_argument_problem(name: str, text: str) -> tuple[str, str] | None:
    return (
        None
        if VARIABLE.fullmatch(name)
        else (f"{name[:60]!r} is no name of an argument", "letters, digits and _")
    )


@dataclass(frozen=True, kw_only=True)
class BuildSpec(Record):
    """How an image is made."""

    WHAT, REQUIRED = "a build", (CONTEXT,)

    context: str = declare_field(
        field_types.text(required="the folder with the Dockerfile, such as `build: .`"),
        "the build context; the command line uploads this folder and writes its digest here",
    )
    dockerfile: str = declare_field(
        field_types.text(_INSIDE, schema=schema_fragments.TEXT | {"default": DOCKERFILE}),
        "the path of the Dockerfile in the folder",
    )
    dockerfile_inline: str = declare_field(field_types.text(), "the Dockerfile itself")
    args: Mapping[str, str] = declare_field(
        field_types.text_map(_find_argument_problem),
        "values for ARG instructions; the image keeps them, so do not pass secrets",
    )
    target: str = declare_field(
        field_types.text(_STAGE), "the stage whose image is used; default: the last one"
    )
    labels: Mapping[str, str] = declare_field(options.LABELS, "labels of the image")
    network: str = declare_field(
        field_types.optional_choice(options.NO_NETWORK, options.HOST),
        "default: the network of the deployment; the node's owner must allow host",
    )
    extra_hosts: tuple[str, ...] = declare_field(options.HOSTS, "entries of /etc/hosts during the build")
    shm_size: int = declare_field(field_types.byte_size("size of /dev/shm during the build"))
    secrets: tuple[BuildSecret, ...] = declare_field(
        field_types.record_list(BuildSecret, hint="write `- {id: npmrc, secret: NAME}`", unique="id"),
        "what `RUN --mount=type=secret` can read",
    )
    pull: bool = declare_field(field_types.flag(), "pull newer base images, once per deployment")
    no_cache: bool = declare_field(field_types.flag(), "build without the cache, once per deployment")

    @property
    def path(self) -> str:
        """The path of its Dockerfile in the folder; empty for an inline one."""
        return "" if self.dockerfile_inline else self.dockerfile or DOCKERFILE

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Report a folder that nobody has uploaded, and a second Dockerfile."""
        if self.context and not is_digest(self.context):
            hint = "name a folder beside this file, and deploy it with the command line, which uploads the folder"
            reader.error(CONTEXT, f"the folder {self.context[:80]!r} is not here", hint)
        if self.dockerfile and self.dockerfile_inline:
            reader.error("dockerfile_inline", "it excludes `dockerfile`", "leave one of them out")
        return self


def _read_build(reader: FieldReader, key: str) -> BuildSpec | None:
    if isinstance(node := reader.find(key), tree.Scalar):
        node = tree.Mapping({CONTEXT: node}, node.mark, {})
    inner = node and open_field_reader(
        reader.context, BuildSpec.get_shape(), node, join_field_path(reader.path, key)
    )
    return BuildSpec.read(inner) if inner else None


# The folder alone, or a map with more.
FOLDER_OR_BUILD: Final[FieldType[BuildSpec | None]] = replace(
    field_types.nested_record(BuildSpec),
    read=_read_build,
    schema={"anyOf": [schema_fragments.TEXT, field_types.nested_record(BuildSpec).schema]},
)
