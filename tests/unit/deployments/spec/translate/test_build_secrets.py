"""The secrets of a build, from the compose file to the node."""

from __future__ import annotations

from typing import ClassVar

from deployments.lifecycle.change.rules.members import members_between
from deployments.placement.bids.rules.request import Requested
from deployments.spec.ensemble.secrets import build_values, filled, named_in
from deployments.spec.translate import translate
from deployments.storage.image.rules import image_of
from tests.unit.deployments.spec.translate.test_translate import Sources, spec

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


class WithSecret(Sources):
    kinds: ClassVar = Sources.kinds | {"./npmrc": "file"}


def test_the_node_gets_each_secret_by_its_id() -> None:
    done = translate(TEXT, environ={"TOKEN": "a ${b}"}, files={"./npmrc": "line\n"}.get, beside=WithSecret())
    workload = spec(done, "web").workload
    assert named_in(workload) == {"pip"}
    on_node = filled(workload, {"pip": b"\xff"})
    assert build_values(on_node) == {"npmrc": b"line\n", "key": b"a ${b}", "stored": b"\xff"}
    names = {image_of(one, node="n", owner="o", deployment="d") for one in (workload, on_node)}
    assert len(names) == 1
    listed = {note.path.removeprefix("services.web.build.") for note in done.not_carried}
    assert listed == {"secrets[1].mode", "network", "provenance"}
    # A site of an earlier release would build without them.
    assert done.ensemble is not None and "build_secrets" in Requested.of(done.ensemble).later_features


def test_a_secret_that_the_file_lacks_is_refused() -> None:
    done = translate("services: {web: {build: {context: ./app, secrets: [none]}}}", beside=Sources())
    assert [error.message for error in done.errors] == ["there is no 'none' in `secrets`"]


def test_a_difference_shows_no_value_of_a_secret() -> None:
    before, after = ({"build": {"secrets": [{"id": "a", "content": word}]}} for word in ("first", "second"))
    (member,) = members_between(before, after)
    assert member.path == "build.secrets.a.content" and member.before == member.after
