"""The REST resources with the code that a job has run."""

import threading
from typing import ClassVar

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import extend_schema
from rest_framework import serializers
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from capabilities.caller import get_caller_identity
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.code.archive import Reproduction, describe_reproduction, pack_code
from deployments.code.selectors import CodeVersion, get_code_version
from deployments.exec.services import EXEC
from deployments.formats.archives import coalesce_chunks
from deployments.logs.responses import DOWNLOADS, ThreadedChunkStream
from deployments.selectors import deployment_get
from deployments.sharing.checks import CheckedStream, find_capability_refusal

RUN_HELP = "The id or the name of a job or a task. JOB@N is an earlier version of a continued job."


class CodeQuerySerializer(serializers.Serializer[None]):
    """The job whose code is meant."""

    run = serializers.CharField(max_length=400, help_text=RUN_HELP)


class ReproductionSerializer(serializers.Serializer[Reproduction]):
    """The commands that repeat a job in the folder of its archive."""

    key = serializers.CharField(help_text="The `run` that names exactly this version.")
    name = serializers.CharField()
    version = serializers.IntegerField()
    workdir = serializers.CharField(source="commands.workdir", help_text="The subfolder in which they begin.")
    dms_words = serializers.ListField(
        source="commands.dms_words", child=serializers.CharField(), help_text="The arguments of `dms`."
    )
    uv_words = serializers.ListField(
        source="commands.uv_words",
        child=serializers.CharField(),
        help_text="The command of a local run; empty if the job needs its image.",
    )
    notes = serializers.ListField(child=serializers.CharField(), help_text="Sentences about what is missing.")


def _get_requested_code(request: Request) -> CodeVersion:
    query = CodeQuerySerializer(data=request.query_params)
    query.is_valid(raise_exception=True)
    return get_code_version(get_caller_identity(request), query.validated_data["run"])


class ReproductionView(APIView):
    """The way to repeat a job. It needs the right to read the job's files."""

    capability: ClassVar = EXEC

    @extend_schema(operation_id="code", parameters=[CodeQuerySerializer], responses=ReproductionSerializer)
    def get(self, request: Request) -> Response:
        """Return the commands that repeat a job with the same code and the same versions of its packages."""
        return Response(ReproductionSerializer(describe_reproduction(_get_requested_code(request))).data)


class CodeArchiveView(APIView):
    """The code of a job. It needs the right to read the job's files."""

    capability: ClassVar = EXEC

    @extend_schema(
        operation_id="code_archive",
        parameters=[CodeQuerySerializer],
        responses={(200, "application/octet-stream", "application/x-tar"): OpenApiTypes.BINARY},
    )
    def get(self, request: Request) -> HttpResponseBase:
        """Download a job's upload as a tar archive, with the versions of its packages in `.dms-versions.txt`."""
        code, identity = _get_requested_code(request), get_caller_identity(request)
        chunks = coalesce_chunks(pack_code(code))
        response = CheckedStream(
            ThreadedChunkStream(chunks, threading.Event(), DOWNLOADS.acquire((identity.pk,))),
            check=lambda caller: _find_access_refusal(caller, code.job.pk),
            content_type="application/x-tar",
        )
        name = f"code-{code.job.pk[:8]}-{code.version.number}.tar"
        response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
        response.headers["X-Content-Type-Options"] = "nosniff"
        return response


def _find_access_refusal(identity: Identity, job_id: str) -> Refusal | None:
    try:
        deployment_get(identity, job_id, to=EXEC)
    except Refusal as refusal:
        return refusal
    return find_capability_refusal(identity, EXEC)
