"""The REST resource that compares runs."""

from typing import ClassVar

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter, extend_schema
from rest_framework import serializers
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from capabilities.caller import detect_request_source, get_caller_address, get_caller_identity
from deployments.code.api import RUN_HELP
from deployments.comparisons.code_difference import ChangedFile, CodeDifference, compare_code
from deployments.comparisons.rules import ComparedRun, Comparison, Goal, MetricColumn, MetricValues, RunCurve
from deployments.comparisons.services import LIST, ComparisonRequest, build_csv_response, compare_runs
from deployments.comparisons.summaries import SummaryLoader
from deployments.exec.services import EXEC
from node.pages.rest_fields import STATE_HELP

PARAMETERS = [
    OpenApiParameter(
        "run", str, many=True, description="The id or the name of a job or an array. May be repeated."
    ),
    OpenApiParameter(
        "folder",
        str,
        many=True,
        description="Without `run`: the `run_folder` in the metadata of your jobs. The first that has any counts.",
    ),
    OpenApiParameter("sort", str, description="The metric to sort by. Default: one of the validation."),
    OpenApiParameter("goal", str, enum=list(Goal), description="Which way is better. Default: by its name."),
    OpenApiParameter("curves", bool, description="Include some points of each curve."),
    OpenApiParameter("as", str, enum=["csv"], description="Return the table as CSV."),
]


class MetricColumnSerializer(serializers.Serializer[MetricColumn]):
    """A metric that some run has."""

    name = serializers.CharField()
    goal = serializers.CharField(allow_null=True, help_text="lowest or highest; null if that is not known.")


class MetricValuesSerializer(serializers.Serializer[MetricValues]):
    """A metric of one run."""

    last = serializers.FloatField(allow_null=True, help_text="Null if it is NaN or infinite.")
    best = serializers.FloatField(allow_null=True, help_text="Null without a goal, or a finite value.")


class RunCurveSerializer(serializers.Serializer[RunCurve]):
    """The first and the last point of a curve, and the extremes of its parts."""

    axis = serializers.CharField(help_text="The unit of `positions`.")
    positions = serializers.ListField(child=serializers.FloatField())
    values = serializers.ListField(child=serializers.FloatField())


class ComparedRunSerializer(serializers.Serializer[ComparedRun]):
    """A job, or the last try of an array's task."""

    id = serializers.CharField(help_text="The id of its deployment.")
    name = serializers.CharField()
    state = serializers.CharField(help_text=STATE_HELP)
    created_at = serializers.DateTimeField()
    duration_s = serializers.FloatField(allow_null=True, help_text="How long all its attempts have run.")
    commit = serializers.CharField(help_text="The Git commit of its project; empty without one.")
    has_changes = serializers.BooleanField(help_text="Whether its files differed from that commit.")
    code = serializers.CharField(
        help_text="The same for runs with the same code and settings; empty if unknown."
    )
    has_older_code = serializers.BooleanField(
        help_text="Whether a later run, or its array, has got other code."
    )
    parameters = serializers.DictField(
        child=serializers.CharField(), help_text="The arguments and variables that differ between the runs."
    )
    metrics = serializers.DictField(child=MetricValuesSerializer())
    curves = serializers.DictField(child=RunCurveSerializer(), help_text="Empty unless they were asked for.")


class ComparisonSerializer(serializers.Serializer[Comparison]):
    """Runs side by side, the best first."""

    runs = ComparedRunSerializer(many=True)
    parameters = serializers.ListField(
        child=serializers.CharField(), help_text="The names of those that differ."
    )
    metrics = MetricColumnSerializer(many=True)
    sort = MetricColumnSerializer(allow_null=True, help_text="The metric that the runs are sorted by.")
    best = serializers.CharField(source="best.id", allow_null=True, help_text="The id of the best run.")
    notes = serializers.ListField(
        source="all_notes",
        child=serializers.CharField(),
        help_text="Sentences about different code, and about what was left out.",
    )
    newest_code_run = serializers.CharField(help_text="The id of the run that has got its code last, if any.")
    is_reading = serializers.BooleanField(help_text="Whether the next request reads more metrics files.")


class ComparisonView(APIView):
    """Runs side by side. Metrics need the right to read a job's files, and parameters more than that to watch it."""

    capability: ClassVar = LIST

    @extend_schema(
        operation_id="comparison",
        parameters=PARAMETERS,
        responses={(200, "application/json"): ComparisonSerializer, (200, "text/csv"): OpenApiTypes.STR},
    )
    def get(self, request: Request) -> HttpResponseBase:
        """Compare jobs and the tasks of arrays. Repeat the request while `is_reading` is true."""
        identity, query = get_caller_identity(request), request.query_params
        asked = ComparisonRequest.parse(query)
        selected = asked.select_runs(identity)
        loader = SummaryLoader(
            identity,
            source=detect_request_source(request),
            remote_addr=get_caller_address(request),
            may_wait=True,
        )
        with_curves = query.get("curves") in serializers.BooleanField.TRUE_VALUES
        comparison = compare_runs(identity, selected, asked, loader, curves=len(selected.jobs) * with_curves)
        if query.get("as") == "csv":
            return build_csv_response(comparison)
        return Response(ComparisonSerializer(comparison).data)


class ChangedFileSerializer(serializers.Serializer[ChangedFile]):
    """A file that differs between two uploads, and that is no result of an earlier run."""

    path = serializers.CharField()
    change = serializers.CharField(help_text="added, changed or removed.")
    is_code = serializers.BooleanField(help_text="Whether it is code or settings.")
    patch = serializers.CharField(
        help_text="The hunks of a unified diff; empty unless it is code in short text."
    )


class CodeDifferenceSerializer(serializers.Serializer[CodeDifference]):
    """The files and the packages in which the second job differs from the first."""

    files = ChangedFileSerializer(many=True, help_text="The first thousand, the code first.")
    total = serializers.IntegerField(help_text="The number of all files that differ.")
    packages_patch = serializers.CharField(
        help_text="Hunks with the versions that differ, if both are known."
    )


class CodeDifferenceView(APIView):
    """The difference between the code of two jobs. It needs the right to read the files of both."""

    capability: ClassVar = EXEC

    @extend_schema(
        operation_id="code_difference",
        parameters=[OpenApiParameter("run", str, many=True, required=True, description=f"Twice. {RUN_HELP}")],
        responses=CodeDifferenceSerializer,
    )
    def get(self, request: Request) -> Response:
        """Return how the code of the second job differs from that of the first."""
        difference = compare_code(get_caller_identity(request), request.query_params.getlist("run"))
        return Response(CodeDifferenceSerializer(difference).data)
