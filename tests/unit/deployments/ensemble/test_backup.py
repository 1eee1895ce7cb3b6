"""The member `backup` of an allocation, in an ensemble and in a compose file."""

from dataclasses import replace
from typing import Any

import pytest

from deployments.backups.selectors import choose_backup_spec
from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import AllocationType, BackupSpec
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble_document
from deployments.ensemble.parts import extract_ensemble_part
from deployments.rules.versions import build_desired_allocations
from tests.support.deployments import factories

WRITTEN = {"command": ["dump", "-a"], "timeout": "1h", "pause": True, "leave_out": ["/cache/"]}
READ = BackupSpec(("dump", "-a"), 3600 * 10**9, True, ("/cache",))
DOCKER = {"executor": "docker", "execution": {"type": "docker", "image": "db"}}


def parsed(**members: Any) -> EnsembleParseResult:
    return parse_ensemble_document(
        factories.make_ensemble({"db": factories.make_allocation("service") | members})
    )


def test_backup_settings_are_stored_in_the_version_and_hidden_from_providers() -> None:
    ensemble, plain = parsed(backup=WRITTEN, **DOCKER).require_ensemble(), parsed(**DOCKER).require_ensemble()
    assert ensemble.allocations["db"].backup == READ
    assert parse_ensemble_document(serialize_ensemble(ensemble)).ensemble == ensemble
    assert extract_ensemble_part(ensemble, ensemble.nodes) == extract_ensemble_part(plain, plain.nodes)
    assert build_desired_allocations(ensemble)["db"].hash == build_desired_allocations(plain)["db"].hash


@pytest.mark.parametrize(
    ("backup", "member"),
    [
        ({"command": "pg_dump"}, "command"),
        ({"timeout": "1m"}, "timeout"),
        ({"command": ["a"], "timeout": "7h"}, "timeout"),
        ({"leave_out": ["cache"]}, "leave_out"),
        ({"pause": True}, "pause"),  # a sandboxed process
    ],
)
def test_invalid_backup_field_is_reported_with_a_hint(backup: dict[str, Any], member: str) -> None:
    (error,) = parsed(backup=backup).errors
    assert error.path == f"allocations.db.backup.{member}" and error.hint


@pytest.mark.parametrize(
    ("command", "words"), [("[dump, -a]", READ.command), ("a > b", ("/bin/sh", "-c", "a > b"))]
)
def test_compose_service_declares_backup_under_x_dms(command: str, words: tuple[str, ...]) -> None:
    backup = f"{{command: {command}, timeout: 1h, pause: true, leave_out: /cache}}"
    ensemble = translate_compose(
        f"services: {{db: {{image: a, x-dms: {{backup: {backup}}}}}}}", project="p"
    ).ensemble
    assert ensemble and ensemble.allocations["db"].backup == BackupSpec(
        words, READ.timeout_ns, True, READ.leave_out
    )


@pytest.mark.parametrize(
    ("service", "pauses"),
    [
        ("image: 'postgres:17'", True),
        ("image: vaultwarden/server", True),
        ("image: postgres, x-dms: {backup: {pause: false}}", False),
    ],
)
def test_service_is_paused_for_its_backup_by_default(service: str, pauses: bool) -> None:
    ensemble = translate_compose(f"services: {{db: {{{service}}}}}").ensemble
    assert choose_backup_spec(ensemble.allocations["db"]).pause is pauses


@pytest.mark.parametrize(
    ("image", "pauses"), [("registry.lab:5000/library/mariadb", True), ("supabase/postgres-meta", False)]
)
def test_task_or_large_volume_is_paused_only_for_a_database(image: str, pauses: bool) -> None:
    service = translate_compose(f"services: {{db: {{image: '{image}'}}}}").ensemble.allocations["db"]
    assert choose_backup_spec(replace(service, type=AllocationType.TASK)).pause is pauses
    assert choose_backup_spec(service, volume_bytes=1 << 40).pause is pauses
