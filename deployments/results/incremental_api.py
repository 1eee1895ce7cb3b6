"""The REST resources with which a client downloads only those chunks of an allocation's results that it lacks."""

from itertools import chain
from typing import Any

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import extend_schema
from rest_framework import serializers
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import PATH_MAX
from deployments.formats.bundle import encode_length_prefix
from deployments.models import Allocation
from deployments.results.incremental import (
    iter_manifest_lines,
    record_fetched_paths,
    require_version,
)
from deployments.results.job_folder import JobFolderReader
from deployments.results.rules.manifest import CHUNKS_PER_DOWNLOAD_MAX
from deployments.results.views import (
    build_checked_stream,
    require_attempt_results,
    require_final_results,
    require_offline_results,
    resolve_results_path,
    wait_for_recent_results,
)

# The names of the actions that `IncrementalResultsMixin` adds.
INCREMENTAL_RESULTS_ACTIONS = ("results_manifest", "results_chunks", "results_fetched")
DIGEST = "[0-9a-f]{64}"
PATHS_MAX = 100


class ManifestQuerySerializer(serializers.Serializer[None]):
    """The part and the version of the results that a manifest describes."""

    path = serializers.CharField(
        default="/",
        max_length=PATH_MAX,
        trim_whitespace=False,
        help_text="A file or folder. A relative path begins in the job's working directory.",
    )
    attempt = serializers.IntegerField(
        required=False, min_value=1, max_value=10**9, help_text="The results of this earlier attempt."
    )
    copy = serializers.BooleanField(
        default=False, help_text="The site's copy, while the job's machine is off."
    )
    deleted = serializers.BooleanField(
        default=False, help_text="After the header, also list the uploaded paths that the job has deleted."
    )
    uploaded = serializers.BooleanField(
        default=False, help_text="Also the uploaded files that the job has neither changed nor deleted."
    )


class ChunksQuerySerializer(serializers.Serializer[None]):
    """Some chunks of a version."""

    version = serializers.RegexField(f"^{DIGEST}$", help_text="The version in the manifest's first line.")
    chunks = serializers.RegexField(
        f"^{DIGEST}(,{DIGEST}){{0,{CHUNKS_PER_DOWNLOAD_MAX - 1}}}$",
        help_text=f"Up to {CHUNKS_PER_DOWNLOAD_MAX} digests, separated by commas.",
    )


class FetchedPathsSerializer(serializers.Serializer[dict[str, Any]]):
    """The parts of a version of results that are on the caller's disk."""

    version = serializers.RegexField(f"^{DIGEST}$", help_text="The version in the manifests' first lines.")
    paths = serializers.ListField(
        child=serializers.CharField(max_length=PATH_MAX, trim_whitespace=False),
        max_length=PATHS_MAX,
        help_text="The paths in those lines.",
    )


class FetchedResultsSerializer(serializers.Serializer[dict[str, bool]]):
    """Whether a client has a whole version of results."""

    is_complete = serializers.BooleanField(help_text="The paths have every file that the job wrote.")


def _validate(serializer: serializers.Serializer[Any]) -> dict[str, Any]:
    serializer.is_valid(raise_exception=True)
    return dict(serializer.validated_data)


class IncrementalResultsMixin:
    """Adds `results/manifest/`, `results/chunks/` and `results/fetched/` to the resource of an allocation."""

    def get_readable_allocation(self, request: Request) -> Allocation:
        """Return the row. Raise Refusal if the caller may not read its files."""
        raise NotImplementedError

    @extend_schema(
        parameters=[ManifestQuerySerializer],
        responses={(200, "application/x-ndjson", "application/octet-stream"): OpenApiTypes.BINARY},
    )
    @action(detail=True, url_path="results/manifest", filterset_fields=(), search_fields=())
    def results_manifest(self, request: Request, pk: str = "") -> HttpResponseBase:
        """List the stored results at a path with the digests of their chunks, as lines of JSON after a header."""
        allocation = self.get_readable_allocation(request)
        query = _validate(ManifestQuerySerializer(data=request.query_params))
        if "attempt" in query:
            reader = require_attempt_results(allocation, query["attempt"])
        elif query["copy"]:
            reader = require_offline_results(allocation).reader
        else:
            wait_for_recent_results(allocation)
            reader = require_final_results(allocation)
        if query["uploaded"]:
            reader = JobFolderReader(reader)
        top = resolve_results_path(reader, query["path"])
        lines = iter_manifest_lines(reader, top, with_deletions=query["deleted"])
        return build_checked_stream(allocation, get_caller_identity(request), lines, "application/x-ndjson")

    @extend_schema(
        parameters=[ChunksQuerySerializer], responses={(200, "application/octet-stream"): OpenApiTypes.BINARY}
    )
    @action(detail=True, url_path="results/chunks", filterset_fields=(), search_fields=())
    def results_chunks(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download chunks of one version of the results. Before each is its length in four bytes, the highest first."""
        allocation = self.get_readable_allocation(request)
        query = _validate(ChunksQuerySerializer(data=request.query_params))
        folder = JobFolderReader(require_version(allocation, query["version"]))
        store, digests = folder.store, query["chunks"].split(",")
        for digest in digests:  # the store has the chunks of all that its owner has sent or got
            if not folder.has_chunk(digest):
                raise Refusal(
                    "not_found", f"the chunk {digest[:16]} does not belong to these results", status=404
                )
        frames = chain.from_iterable((encode_length_prefix(data), data) for data in map(store.read, digests))
        return build_checked_stream(
            allocation, get_caller_identity(request), frames, "application/octet-stream"
        )

    @extend_schema(request=FetchedPathsSerializer, responses=FetchedResultsSerializer)
    @action(detail=True, methods=["post"], url_path="results/fetched", filterset_fields=(), search_fields=())
    def results_fetched(self, request: Request, pk: str = "") -> Response:
        """Say which paths of a version are on your disk. Once its owner has all, it is no longer the only copy."""
        allocation = self.get_readable_allocation(request)
        body = _validate(FetchedPathsSerializer(data=request.data))
        reader = require_version(allocation, body["version"])
        return Response(
            {"is_complete": record_fetched_paths(reader, get_caller_identity(request), body["paths"])}
        )
