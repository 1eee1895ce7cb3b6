"""Lets the unfinished jobs of release 0.5 continue with their results.

A job at another site goes on as that site was asked when it got the job: it takes only a checkpoint.
"""

from typing import Any

from django.db import migrations


def resumes_from_results(spec: Any) -> bool:
    params = spec["execution"].get("params") or {}
    return not (spec.get("fresh_results") or params.get("keep_container") or params.get("read_only"))


def fill_resume(apps: Any, schema_editor: Any) -> None:
    alias = schema_editor.connection.alias
    instances = apps.get_model("deployments", "Allocation").objects.using(alias)
    parts = apps.get_model("deployments", "Part").objects.using(alias)
    jobs = instances.filter(
        current=True, type="task", executor="docker", deployment__site="", spec__results__isnull=False
    ).exclude(status="completed")
    for job in jobs.select_related("node"):
        if not resumes_from_results(job.spec):
            continue
        site = job.node.site
        # Only a provider of release 0.5 has named an offline limit.
        if site and parts.filter(deployment=job.deployment_id, site=site, offline_limit_s=None).exists():
            continue
        # The records of that release name no attempt, so they may be older than a checkpoint, or than a retry.
        has_newer_state = (job.checkpoint and not job.checkpoint_due) or job.ended_at is None
        instances.filter(pk=job.pk).update(
            resume="from_checkpoint" if site else "on_node",
            results_since=job.attempt if has_newer_state else None,
        )


class Migration(migrations.Migration):
    dependencies = [("deployments", "0071_release_0_6")]

    operations = [migrations.RunPython(fill_resume, migrations.RunPython.noop)]
