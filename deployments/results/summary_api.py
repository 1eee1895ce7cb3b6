"""The REST resources of an allocation's newest results."""

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter, extend_schema
from rest_framework import serializers
from rest_framework.decorators import action
from rest_framework.request import Request
from rest_framework.response import Response

from deployments.results.copy_status import CopyStatus
from deployments.results.download import build_results_download
from deployments.results.job_results import JobResults
from deployments.results.listing import FILES_MAX, ResultFile
from deployments.results.summary import NEWEST_FILES, ResultsSummary, summarize_results

# The names of the actions that `NewestResultsMixin` adds.
NEWEST_RESULTS_ACTIONS = ("newest_results", "newest_results_content")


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
