"""Which image each instance ran, so that going back runs the same one after its tag has moved.

The instances of a service that have one `revision` share their image. Every site decides that from its own rows.
"""

from collections.abc import Collection, Mapping

from django.db.models import Max, Q

from deployments.allocations.services.kept_containers import list_startable_deployments
from deployments.ensemble.document import deserialize_ensemble
from deployments.ensemble.workload.build import BUILD
from deployments.images.selectors import list_container_image_executors, list_instance_images
from deployments.models import PAUSED, Allocation, Deployment, Schedule, ScheduleRun
from deployments.rules.images import ALWAYS, PinnedImage, list_digest_references
from deployments.rules.states import Desired
from deployments.services.timeline import record_node_notice
from deployments.statements.service_notices import ImageReplaced
from deployments.versions.selectors import (
    list_retained_versions,
    list_versions_in_use,
    load_version_ensemble,
)
from node.models import Node

IMAGE_NAME_LOOKUP = "spec__execution__params__image"


def resolve_pinned_image(instance: Allocation) -> PinnedImage:
    """Return the image that an instance has to run; nothing if its name decides, as for the first of a revision.

    A built image needs none of this, because its name is that of its content.
    """
    spec, deployment = instance.parsed_spec, instance.deployment
    workload = spec.workload
    if deployment.attempt <= 1 or not spec.abilities.uses_container_images or workload.build:
        return PinnedImage()
    if workload.pull_policy == ALWAYS and deployment.versions.count() < 2:
        return PinnedImage()  # there is nothing to go back to
    rows = deployment.instances.filter(Q(name=spec.service) | Q(spec__copy_of=spec.service))
    own = rows.filter(**{IMAGE_NAME_LOOKUP: workload.image})
    own = own.filter(spec__revision=spec.revision) if spec.revision else own.exclude(spec__has_key="revision")
    # The report of another site is no reason to run an image here.
    ran = own.filter(round__lt=instance.round, node__site="", started_at__isnull=False).exclude(image="")
    earlier = ran.order_by("-round").values_list("image", "node").first()
    if earlier is None:
        outdated = rows.filter(round__gt=instance.round).exclude(pk__in=own.values("pk")).exists()
        return PinnedImage.parse(instance.image) if outdated else PinnedImage()
    image = PinnedImage.parse(instance.image or earlier[0])
    # On another engine, that id may be somebody else's private image.
    return image if instance.image or earlier[1] == instance.node_id else PinnedImage(sources=image.sources)


def record_instance_image(instance: Allocation, wanted: PinnedImage, image: PinnedImage) -> None:
    """Store the image that an instance has got, and say so if it is not the `wanted` one."""
    if str(image) != instance.image:
        Allocation.objects.filter(pk=instance.pk).update(image=str(image))
    if (
        wanted != PinnedImage()
        and wanted.image_id != image.image_id
        and set(wanted.sources).isdisjoint(image.sources)
    ):
        record_node_notice(instance, ImageReplaced(instance.workload.image))


def backfill_instance_images(
    node: Node, images_by_execution: Mapping[str, tuple[str, Collection[str]]]
) -> None:
    """Store the images of instances that an earlier release has started.

    `images_by_execution` has id and digests by execution.
    """
    rows = Allocation.objects.filter(
        node=node, status=Allocation.Status.RUNNING, executor__in=list_container_image_executors(), image=""
    )
    pulled = rows.exclude(spec__execution__params__has_key=BUILD)
    for key, execution_id, name in pulled.values_list("pk", "execution_id", IMAGE_NAME_LOOKUP):
        if execution_id in images_by_execution:
            image_id, digests = images_by_execution[execution_id]
            rows.filter(pk=key).update(
                image=str(PinnedImage(image_id, list_digest_references(str(name), digests)))
            )


def list_rollback_images(node: Node) -> set[str]:
    """Return the images that the last versions of deployments have had on a node."""
    rows = Allocation.objects.filter(
        node=node, executor__in=list_container_image_executors(), desired=Desired.RETIRE
    )
    deployments = list_startable_deployments().filter(pk__in=rows.values("deployment"))
    versions = list_retained_versions(deployments) | list_versions_in_use(deployments)
    kept = {
        (deployment, spec.service, spec.revision)
        for version, deployment in versions.values_list("pk", "deployment")
        for spec in load_version_ensemble(version).allocations.values()
    }
    instances = rows.filter(deployment__in=deployments).values_list(
        "pk", "deployment", "name", "spec__copy_of", "spec__revision"
    )
    keys = [
        key
        for key, deployment, name, copy_of, revision in instances
        if (deployment, copy_of or name, revision or "") in kept
    ]
    return list_instance_images(rows.filter(pk__in=keys)) if keys else set()


def list_scheduled_images(node: Node) -> set[str]:
    """Return the images that schedules name, and those that their last runs and paused services had on a node."""
    documents = Schedule.objects.exclude(ensemble={}).values_list("ensemble", flat=True)
    specs = (spec for document in documents for spec in deserialize_ensemble(document).allocations.values())
    named = {spec.workload.image for spec in specs if spec.abilities.uses_container_images}
    last = ScheduleRun.objects.exclude(deployment=None).order_by().values("schedule").annotate(last=Max("pk"))
    rows = Allocation.objects.filter(
        Q(deployment__in=ScheduleRun.objects.filter(pk__in=last.values("last")).values("deployment"))
        | Q(deployment__in=Deployment.objects.filter(PAUSED)),
        node=node,
        executor__in=list_container_image_executors(),
        current=True,
    )
    return (named - {""}) | list_instance_images(rows)
