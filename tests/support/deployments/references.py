"""Datasets and disk images to which an ensemble refers by name."""

import hashlib

from django.utils import timezone

from deployments.datasets.services import withdraw_dataset_versions
from deployments.models import Dataset, VmImage
from deployments.versions.selectors import load_version_ensemble
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service

NAME = "common"


def make_content(person):
    return hashlib.sha256(person.name.encode()).hexdigest()


def get_workload(deployment):
    [spec] = load_version_ensemble(deployment.version_id).allocations.values()
    return spec.workload


class Datasets:
    allocation = make_service(files=[{"path": "/data", "dataset": NAME}])

    def add(self, scene, person):
        dataset = Dataset.objects.create(owner=person, name=NAME, for_site=True)
        dataset.versions.create(number=1, state="ready", digest=make_content(person))
        return dataset

    def remove(self, dataset):
        withdraw_dataset_versions(dataset, dataset.versions.all(), timezone.now())

    def read(self, scene, deployment):
        return get_workload(deployment).datasets[0].digest


class DiskImages:
    allocation = factories.make_allocation(executor="vm", execution={"type": "vm", "image": NAME})

    def add(self, scene, person):
        checksum = f"sha256:{make_content(person)}"
        return VmImage.objects.create(
            owner=person, name=NAME, url="https://127.0.0.1/disk", checksum=checksum
        )

    def remove(self, image):
        image.delete()

    def read(self, scene, deployment):
        return get_workload(deployment).files[0].checksum.removeprefix("sha256:")
