"""Gives the results that only the timeline knew a row. `workers.results.conversion` adds their files."""

from typing import Any

from django.db import migrations

ENDED = ("completed", "failed", "terminated", "stopped")


def fill_paths_of_copies(apps: Any, schema_editor: Any) -> None:
    versions = apps.get_model("deployments", "ResultsVersion").objects.using(schema_editor.connection.alias)
    for key, spec in list(versions.values_list("pk", "allocation__spec")):
        versions.filter(pk=key).update(paths=spec.get("results", []))


def create_final_versions(apps: Any, schema_editor: Any) -> None:
    alias = schema_editor.connection.alias
    versions = apps.get_model("deployments", "ResultsVersion").objects.using(alias)
    events = apps.get_model("deployments", "DeploymentEvent").objects.using(alias)
    events = events.filter(kind="results").exclude(allocation=None).select_related("allocation")
    for event in events.order_by("pk").iterator():
        allocation, data = event.allocation, event.data
        # Releases before 0.6 did not record the attempt. Their last event is about the last one that has ended.
        attempt = data.get("attempt") or max(1, allocation.attempt - (allocation.status not in ENDED))
        facts: list[Any] = [*(data.get("omissions") or []), *[{}] * len(data.get("left_out", []))]
        versions.update_or_create(
            allocation=allocation,
            attempt=attempt,
            is_final=True,
            defaults={
                "size_bytes": data.get("size", 0),
                "paths": data.get("paths") or allocation.spec.get("results", []),
                "places": data.get("places", []),
                "omissions": [
                    {"text": text, "kind": fact.get("kind", "lost"), "path": fact.get("path", "")}
                    for text, fact in zip(data.get("left_out", []), facts, strict=False)
                ],
                "taken_at": event.at,
            },
        )


class Migration(migrations.Migration):
    dependencies = [("deployments", "0081_results_versions")]

    operations = [
        migrations.RunPython(fill, migrations.RunPython.noop) for fill in (fill_paths_of_copies, create_final_versions)
    ]
