"""The secrets of a build, from the compose file to the node."""

from typing import ClassVar

from deployments.bids.rules.request import RequestedEnsemble
from deployments.compose.translation import translate_compose
from deployments.ensemble.secrets import decode_build_secrets, inject_secrets, list_workload_secrets
from deployments.rules.images import derive_image_name
from deployments.updates.rules.difference import diff_fields
from tests.support.deployments.compose_translation import FakeSources, get_allocation_spec

TEXT = """
services:
  web:
    build:
      context: ./app
      secrets: [npmrc, {source: token, target: key, mode: 0400}, stored]
      network: other
      sbom: false
      provenance: true
secrets:
  npmrc: {file: ./npmrc}
  token: {environment: TOKEN}
  stored: {external: true, name: pip}
"""


class WithSecret(FakeSources):
    kinds: ClassVar = FakeSources.kinds | {"./npmrc": "file"}


def test_the_node_gets_each_secret_by_its_id() -> None:
    done = translate_compose(
        TEXT, environ={"TOKEN": "a ${b}"}, files={"./npmrc": "line\n"}.get, beside=WithSecret()
    )
    workload = get_allocation_spec(done, "web").workload
    assert list_workload_secrets(workload) == {"pip"}
    on_node = inject_secrets(workload, {"pip": b"\xff"})
    assert decode_build_secrets(on_node) == {"npmrc": b"line\n", "key": b"a ${b}", "stored": b"\xff"}
    names = {derive_image_name(one, node="n", owner="o", deployment="d") for one in (workload, on_node)}
    assert len(names) == 1
    listed = {note.path.removeprefix("services.web.build.") for note in done.not_carried}
    assert listed == {"secrets[1].mode", "network", "provenance"}
    # A site of an earlier release would build without them.
    assert (
        done.ensemble is not None
        and "build_secrets" in RequestedEnsemble.from_ensemble(done.ensemble).nodes[0].features
    )


def test_a_secret_that_the_file_lacks_is_refused() -> None:
    done = translate_compose(
        "services: {web: {build: {context: ./app, secrets: [none]}}}", beside=FakeSources()
    )
    assert [error.message for error in done.errors] == ["there is no 'none' in `secrets`"]


def test_a_difference_shows_no_value_of_a_secret() -> None:
    before, after = ({"build": {"secrets": [{"id": "a", "content": word}]}} for word in ("first", "second"))
    (member,) = diff_fields(before, after)
    assert member.path == "build.secrets.a.content" and member.before == member.after
