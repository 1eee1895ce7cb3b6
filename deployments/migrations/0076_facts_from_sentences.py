"""Stores in fields the facts that releases before 0.6 stored only in sentences. The sentences stay as they are."""

import re
from typing import Any

from django.db import migrations

LATE = ("it has not answered in time", "this site was too busy to ask it in time")
OVERSIZE_SCOPES = {"this machine is too small": "this_machine", "no machine is this large": "all_machines"}
RETAINED_PATH = re.compile(r"cp can still fetch all of (.+) from where it ran", re.DOTALL)


def get_rows(apps: Any, schema_editor: Any, model: str) -> Any:
    return apps.get_model("deployments", model).objects.using(schema_editor.connection.alias)


def fill_instances(apps: Any, schema_editor: Any) -> None:
    instances = get_rows(apps, schema_editor, "Allocation")
    without_kind = instances.filter(progress_kind=None)
    without_kind.filter(progress__startswith="building its image").update(progress_kind="building")
    without_kind.filter(progress__startswith="waits: ").update(progress_kind="blocked")
    instances.filter(
        had_oom_kill=None, detail__endswith="; one of its processes was killed for memory before"
    ).update(had_oom_kill=True)


def fill_arrays(apps: Any, schema_editor: Any) -> None:
    arrays = get_rows(apps, schema_editor, "Array")
    arrays.filter(reason_code=None, reason="its tasks are being stored").update(
        reason_code="array_storing_tasks", reason_fields={}
    )


def list_late_sites(unanswered: dict[str, str]) -> list[str]:
    return [did for did, reason in unanswered.items() if reason.startswith(LATE)]


def fill_late_sites(apps: Any, schema_editor: Any) -> None:
    rounds = get_rows(apps, schema_editor, "BidRequest")
    unfilled = rounds.filter(late_sites__isnull=True)
    for key, unanswered in list(unfilled.exclude(unanswered={}).values_list("pk", "unanswered")):
        rounds.filter(pk=key).update(late_sites=list_late_sites(unanswered))
    unfilled.update(late_sites=[])


def complete_failed_check(check: dict[str, str]) -> dict[str, str]:
    facts: dict[str, str] = {}
    prefix, _, advice = check.get("hint", "").partition(": ")
    if prefix in OVERSIZE_SCOPES:
        facts |= {"oversize": OVERSIZE_SCOPES[prefix], "oversize_advice": advice}
    if check.get("needed") and (cause := check.get("message", "").partition("; ")[2]):
        facts["shortage_cause"] = cause
    return facts | check


def fill_failed_checks(apps: Any, schema_editor: Any) -> None:
    for model in ("Bid", "Deployment", "Update"):
        rows = get_rows(apps, schema_editor, model)
        for key, checks in list(rows.exclude(reasons=[]).values_list("pk", "reasons")):
            if (completed := [complete_failed_check(check) for check in checks]) != checks:
                rows.filter(pk=key).update(reasons=completed)


def parse_omission(text: str, places: list[str]) -> dict[str, str]:
    if text.startswith("there is no "):
        return {"kind": "absent", "path": ""}
    if match := RETAINED_PATH.fullmatch(text):
        return {"kind": "retained", "path": match[1]}
    return {"kind": "lost", "path": next((place for place in places if place and f" {place} " in text), "")}


def fill_omissions(apps: Any, schema_editor: Any) -> None:
    events = get_rows(apps, schema_editor, "DeploymentEvent")
    unfilled = events.filter(kind="results", data__has_key="left_out").exclude(data__has_key="omissions")
    for key, data in list(unfilled.exclude(data__left_out=[]).values_list("pk", "data")):
        omissions = [parse_omission(text, data.get("places", [])) for text in data["left_out"]]
        events.filter(pk=key).update(data=data | {"omissions": omissions})


class Migration(migrations.Migration):
    dependencies = [("deployments", "0075_package_versions")]

    operations = [
        migrations.RunPython(fill, migrations.RunPython.noop)
        for fill in (fill_instances, fill_arrays, fill_late_sites, fill_failed_checks, fill_omissions)
    ]
