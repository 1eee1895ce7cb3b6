"""Allowances as text: what covers what, and what people write; and the list of an earlier release, taken over."""

import json

import pytest
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from hypothesis import given
from hypothesis import strategies as st

from node.allowance.rules import (
    SOME_PATH,
    AllowanceHint,
    build_path_allowance,
    has_allowance,
    parse_allowance,
)
from node.models import Allowance, Node
from tests.support.deployments.factories import make_node

NAMES = st.text(st.sampled_from("ab.-_ "), min_size=1, max_size=6).filter(
    lambda part: part not in (".", "..")
)
PATHS = st.lists(NAMES, min_size=1, max_size=4).map(lambda parts: "/" + "/".join(parts).strip() + "x")


@given(PATHS, st.booleans(), st.booleans())
def test_path_allowance_covers_that_path_and_implies_read_only_access(
    path: str, ro: bool, asks_ro: bool
) -> None:
    allowance, reasons = parse_allowance("host_paths", path + (":ro" if ro else ""))
    assert not reasons
    assert has_allowance({allowance}, build_path_allowance(path, read_only=asks_ro)) == (asks_ro or not ro)
    assert has_allowance({"host_paths"}, build_path_allowance(path, read_only=asks_ro))
    for other in (f"{path}/below", path.rpartition("/")[0] or "/", f"{path}/../etc", "~", "/a:b"):
        assert not has_allowance({allowance}, build_path_allowance(other, read_only=True))
    assert has_allowance({allowance}, SOME_PATH)
    assert not has_allowance({allowance}, "privileged")


@pytest.mark.parametrize(
    ("name", "path", "field"),
    [
        ("", "", "Allowance"),
        ("root", "", "Allowance"),
        ("privileged", "/srv", "Path"),
        ("devices", "/srv", "Path"),
        ("devices", "/dev/dri:ro", "Path"),
        ("devices", "/dev/dri", ""),
        ("host_paths", "media", "Path"),
        ("host_paths", "/srv/../etc", "Path"),
        ("host_paths", "/srv:/etc", "Path"),
        ("host_paths", "/srv\n", ""),
    ],
)
def test_invalid_allowance_is_reported_with_its_field(name: str, path: str, field: str) -> None:
    assert [reason.path for reason in parse_allowance(name, path)[1]] == ([field] if field else [])


def test_suggested_allow_command_is_shell_quoted() -> None:
    said = AllowanceHint("bob", "alice", "box 2").to("host_paths /srv/my media:ro")
    assert (
        said
        == "ask alice to run: ./dms machines allow host_paths '/srv/my media:ro' --for bob --node 'box 2'"
    )


@pytest.mark.django_db(transaction=True)
@pytest.mark.timeout(600)  # it takes most migrations back, and applies them again
@pytest.mark.release
def test_migrated_allowances_apply_to_everybody() -> None:
    def migrated(name: str = "") -> None:
        executor = MigrationExecutor(connection)
        executor.migrate([("node", name)] if name else executor.loader.graph.leaf_nodes())

    kept, odd = make_node(), make_node()
    Allowance.objects.create(node=kept, allowance="host_paths /srv")
    try:
        migrated("0014_volumes")
        with connection.cursor() as cursor:
            for node, listed in (
                (kept, ["privileged", "host_paths", "privileged"]),
                (odd, {"devices": True}),
            ):
                key = node.pk.hex if connection.vendor == "sqlite" else str(node.pk)
                cursor.execute("SELECT allowances FROM node_node WHERE id = %s", [key])
                # An earlier release knows no single paths: it would open all of them.
                assert cursor.fetchone()[0] in ("[]", [])
                cursor.execute(
                    "UPDATE node_node SET allowances = %s WHERE id = %s", [json.dumps(listed), key]
                )
    finally:
        migrated()  # later tests need all tables
    assert [str(row) for row in Allowance.objects.filter(node=kept)] == [
        "host_paths for everybody",
        "privileged for everybody",
    ]
    assert Node.objects.get(pk=odd.pk).allowances == []
