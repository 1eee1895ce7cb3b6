"""The REST resources of results: their summary, and their download as a whole or only the missing chunks."""

from collections.abc import Iterable
from itertools import chain
from typing import Any, TypedDict

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter, extend_schema
from rest_framework import serializers
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import PATH_MAX
from deployments.formats.bundle import encode_length_prefix
from deployments.models import Allocation, Deployment
from deployments.results.download import build_results_download
from deployments.results.incremental import (
    iter_manifest_lines,
    record_fetched_paths,
    require_version,
)
from deployments.results.job_results import JobResults
from deployments.results.listing import FILES_MAX, ResultFile
from deployments.results.reader import JobFolderReader
from deployments.results.rules.manifest import CHUNKS_PER_DOWNLOAD_MAX
from deployments.results.summary import NEWEST_FILES, CopyStatus, ResultsSummary, summarize_results
from deployments.results.views import (
    RUNNING_RETRY_S,
    build_attempt_results_response,
    build_checked_stream,
    build_results_response,
    require_attempt_results,
    require_final_results,
    require_offline_results,
    resolve_results_path,
    wait_for_recent_results,
)
from deployments.rules import states
from deployments.selectors import get_allocation_by_name
from deployments.versions.selectors import load_version_ensemble

FILE_PARAMETER = OpenApiParameter(
    "file", str, description="Only this file or folder; its last name is in the archive."
)
RESULTS_PARAMETERS = [
    FILE_PARAMETER,
    OpenApiParameter(
        "offset", int, description="Without a file: leave out so many bytes, to continue a download."
    ),
]
# Client generators drop a response that has only media types which they do not know.
RESULTS_RESPONSES = {(200, "application/x-tar", "application/octet-stream"): OpenApiTypes.BINARY}

# The names of the actions that `NewestResultsMixin` adds.
NEWEST_RESULTS_ACTIONS = ("newest_results", "newest_results_content")

# The names of the actions that `IncrementalResultsMixin` adds.
INCREMENTAL_RESULTS_ACTIONS = ("results_manifest", "results_chunks", "results_fetched")
DIGEST = "[0-9a-f]{64}"
PATHS_MAX = 100


class ResultsCopyFacts(TypedDict):
    """When a job had the results of the site's copy (RFC 3339), and a sentence that says so."""

    taken_at: str
    notice: str


def describe_results_copy(allocation: Allocation) -> ResultsCopyFacts:
    """Return the age of the results that the site serves while a machine is off. Raise Refusal if it serves none."""
    results = require_offline_results(allocation)
    return {"taken_at": results.reader.version.taken_at.isoformat(), "notice": results.describe()}


def send_results(request: Request, allocation: Allocation) -> HttpResponseBase:
    """Return the part of an allocation's results that the query names."""
    offset, file = request.query_params.get("offset", "0"), request.query_params.get("file", "")
    return build_results_response(
        allocation, get_caller_identity(request), file, int(offset[:19]) if offset.isdecimal() else 0
    )


def send_attempt_results(request: Request, deployment: Deployment) -> HttpResponseBase:
    """Return the results of the attempt that the query names, also while a later attempt runs."""
    query = request.query_params
    attempt = query.get("attempt", "")
    if not (attempt.isascii() and attempt.isdecimal() and len(attempt) < 10):
        raise Refusal("invalid_request", "attempt: name the number of an attempt", hint="such as attempt=1")
    allocation = get_allocation_by_name(
        deployment, _choose_allocation_name(deployment, query.get("allocation", ""))
    )
    return build_attempt_results_response(
        allocation, get_caller_identity(request), int(attempt), query.get("file", "")
    )


def require_final_allocation(deployment: Deployment, name: str) -> Allocation:
    """Return the named allocation, or the only one with results. Raise Refusal unless it has ended for good."""
    allocation = deployment.allocations.filter(name=_choose_allocation_name(deployment, name)).first()
    if deployment.status in states.TERMINAL:
        if allocation is None:
            raise Refusal(
                "no_results", f"{deployment.name} has ended before it ran", status=409, hint=deployment.reason
            )
        return allocation
    # A job's caller should find its outcome after the download. Beside services, a task ends long before they do.
    waits_for_all = deployment.only_tasks and not name
    if allocation and deployment.launched and not waits_for_all and _has_ended_for_good(allocation):
        return allocation
    raise Refusal(
        "results_awaited",
        f"{deployment.name} has not ended yet",
        status=503,
        hint="ask again after the seconds in Retry-After",
        retry_after_s=RUNNING_RETRY_S,
    )


def _has_ended_for_good(allocation: Allocation) -> bool:
    # Unlike the status, `standing` is not terminal for a paused or evicted allocation.
    return allocation.standing in states.ALLOCATION_TERMINAL and not allocation.restart_why


def _choose_allocation_name(deployment: Deployment, requested: str) -> str:
    specs = load_version_ensemble(deployment.version_id).allocations
    names = [name for name, spec in specs.items() if spec.results]
    if not names:
        hint = "write `results: [PATH]` for a service: in its allocation, or in its `x-dms` in a compose file"
        raise Refusal("no_results", f"{deployment.name} names no results", status=409, hint=hint)
    if requested in names or (not requested and len(names) == 1):
        return requested or names[0]
    raise Refusal(
        "invalid_request", "allocation: name one that has results", hint=f"one of: {', '.join(names)}"
    )


class ResultFileSerializer(serializers.Serializer[ResultFile]):
    """A file in the results of a job."""

    path = serializers.CharField(help_text="Its absolute path in the container.")
    name = serializers.CharField(help_text="Its path as it follows from `results`, such as out/model.pt.")
    size_bytes = serializers.IntegerField()
    changed_at = serializers.DateTimeField(help_text="When it changed, by the clock of the job's machine.")


class CopyStatusSerializer(serializers.Serializer[CopyStatus]):
    """This site's copy of the results of a job on another machine."""

    taken_at = serializers.DateTimeField(allow_null=True, help_text="When it was taken; null without a copy.")
    reason = serializers.CharField(allow_blank=True, help_text="Why there is none, or no newer one.")


class ResultsSummarySerializer(serializers.Serializer[ResultsSummary]):
    """The newest files in the results of a job."""

    files = ResultFileSerializer(many=True, help_text="The newest first.")
    total = serializers.IntegerField(help_text="The number of files that were found.")
    is_complete = serializers.BooleanField(help_text="False if there may be more files than `total`.")
    is_from_copy = serializers.BooleanField(help_text="Whether the files are those of this site's copy.")
    problem = serializers.CharField(allow_blank=True, help_text="Why the files cannot be listed now.")
    copy = CopyStatusSerializer(
        allow_null=True, help_text="Null if the job runs on this machine, or its final results are here."
    )


class NewestResultsQuerySerializer(serializers.Serializer[None]):
    """The parameters of the list of the newest results."""

    limit = serializers.IntegerField(
        default=NEWEST_FILES, min_value=0, max_value=FILES_MAX, help_text="Return at most so many files."
    )


class NewestResultsMixin:
    """Adds `results/newest/` and `results/newest/content/` to the resource of an allocation."""

    def get_job_results(self, request: Request) -> JobResults:
        """Return the results of the row. Raise Refusal if the caller may not read them."""
        raise NotImplementedError

    @extend_schema(parameters=[NewestResultsQuerySerializer], responses=ResultsSummarySerializer)
    @action(detail=True, url_path="results/newest", filterset_fields=(), search_fields=())
    def newest_results(self, request: Request, pk: str = "") -> Response:
        """List the newest files of the results, and say how old this site's copy is. It need not have ended."""
        results = self.get_job_results(request)
        query = NewestResultsQuerySerializer(data=request.query_params)
        query.is_valid(raise_exception=True)
        return Response(
            ResultsSummarySerializer(summarize_results(results, query.validated_data["limit"])).data
        )

    @extend_schema(
        parameters=[
            OpenApiParameter("path", str, description="Only the file or folder at this absolute path.")
        ],
        responses={(200, "application/octet-stream", "application/x-tar"): OpenApiTypes.BINARY},
    )
    @action(detail=True, url_path="results/newest/content", filterset_fields=(), search_fields=())
    def newest_results_content(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download the results as they are now, or this site's copy of them: a single file, or a tar archive."""
        return build_results_download(self.get_job_results(request), request.query_params.get("path", ""))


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

    version = serializers.RegexField(
        f"^{DIGEST}$", help_text="The version that the manifest or the checkpoint names."
    )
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


def send_chunks(request: Request, allocation: Allocation, chunks: Iterable[bytes]) -> HttpResponseBase:
    """Return the download of chunks, each after its length."""
    frames = chain.from_iterable((encode_length_prefix(data), data) for data in chunks)
    return build_checked_stream(allocation, get_caller_identity(request), frames, "application/octet-stream")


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
        return send_chunks(request, allocation, map(store.read, digests))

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
