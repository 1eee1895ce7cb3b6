"""Allowances as text: what covers what, and what people write; and the list of an earlier release, taken over."""

from importlib import import_module

import pytest
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from hypothesis import given
from hypothesis import strategies as st

from node.allowances.rules import (
    SOME_PATH,
    AllowanceHint,
    build_path_allowance,
    has_allowance,
    parse_allowance,
)
from node.models import Allowance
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


@pytest.mark.ci
@pytest.mark.sqlite
@pytest.mark.django_db
def test_migrated_allowances_apply_to_everybody() -> None:
    migration = import_module("node.migrations.0015_allowances")
    apps = MigrationLoader(None).project_state(("node", "0015_allowances")).apps
    old_nodes = apps.get_model("node", "Node").objects
    kept, odd = make_node(), make_node()
    # To take all later migrations back would take minutes, and this one needs only the column.
    with connection.cursor() as cursor:
        cursor.execute("ALTER TABLE node_node ADD COLUMN allowances text DEFAULT '[]'")
    Allowance.objects.create(node=kept, allowance="host_paths /srv")
    migration.back_to_the_list(apps, None)
    # An earlier release knows no single paths: it would open all of them.
    assert list(old_nodes.values_list("allowances", flat=True)) == [[], []]

    Allowance.objects.all().delete()
    old_nodes.filter(pk=kept.pk).update(allowances=["privileged", "host_paths", "privileged"])
    old_nodes.filter(pk=odd.pk).update(allowances={"devices": True})
    migration.allow_everybody(apps, None)
    assert [(row.node_id, str(row)) for row in Allowance.objects.all()] == [
        (kept.pk, "host_paths for everybody"),
        (kept.pk, "privileged for everybody"),
    ]
