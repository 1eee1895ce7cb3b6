"""The REST actions with which a client copies the results of an unfinished job, as a bundle that it can upload."""

from itertools import chain, islice

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import extend_schema
from rest_framework import serializers
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from deployments.models import Allocation
from deployments.results.api import ChunksQuerySerializer, send_chunks
from deployments.uploads.checkpoint_offers import CheckpointOffer, offer_checkpoint
from deployments.uploads.services import get_snapshot_source

# The names of the actions that `CheckpointMixin` adds.
CHECKPOINT_ACTIONS = ("results_checkpoint", "results_checkpoint_chunks")


class CheckpointRoundSerializer(serializers.Serializer[dict[str, str]]):
    """One round of copying a job's results."""

    round = serializers.RegexField(
        r"^[0-9a-f]{1,64}$",
        help_text="A new value begins a new snapshot, and the same value asks for it again.",
    )


class CheckpointOfferSerializer(serializers.Serializer[CheckpointOffer]):
    """A whole version of an unfinished job's results."""

    version = serializers.CharField(
        allow_null=True, help_text="The digest of its bundle; null if there is none now."
    )
    age_s = serializers.FloatField(
        help_text="The seconds since the job had it; 0 for the snapshot of this round."
    )
    is_awaited = serializers.BooleanField(help_text="The snapshot is being taken: ask again.")
    problem = serializers.CharField(allow_blank=True, help_text="Why the results do not fit into a snapshot.")


class CheckpointMixin:
    """Adds `results/checkpoint/` and `results/checkpoint/chunks/` to the resource of an allocation."""

    def get_readable_allocation(self, request: Request) -> Allocation:
        """Return the row. Raise Refusal if the caller may not read its files."""
        raise NotImplementedError

    @extend_schema(request=CheckpointRoundSerializer, responses=CheckpointOfferSerializer)
    @action(
        detail=True, methods=["post"], url_path="results/checkpoint", filterset_fields=(), search_fields=()
    )
    def results_checkpoint(self, request: Request, pk: str = "") -> Response:
        """Name the newest whole version of a job's results, also while it runs. `Checkpoints` starts a job with it."""
        allocation = self.get_readable_allocation(request)
        body = CheckpointRoundSerializer(data=request.data)
        body.is_valid(raise_exception=True)
        return Response(
            CheckpointOfferSerializer(offer_checkpoint(allocation, body.validated_data["round"])).data
        )

    @extend_schema(
        parameters=[ChunksQuerySerializer], responses={(200, "application/octet-stream"): OpenApiTypes.BINARY}
    )
    @action(detail=True, url_path="results/checkpoint/chunks", filterset_fields=(), search_fields=())
    def results_checkpoint_chunks(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download chunks of that version, as `results/chunks/` sends them. The one with its digest lists the rest."""
        allocation = self.get_readable_allocation(request)
        query = ChunksQuerySerializer(data=request.query_params)
        query.is_valid(raise_exception=True)
        version, digests = query.validated_data["version"], query.validated_data["chunks"].split(",")
        chunks = get_snapshot_source().read_chunks(allocation, version, digests)
        # Read before the response begins, so that a snapshot that is gone gives a refusal and no broken download.
        first = list(islice(chunks, 1))
        return send_chunks(request, allocation, chain(first, chunks))
