"""The REST resources of files, which allocations and volumes have in common."""

import io
import tarfile
import time
from typing import Any, TypedDict

from django.http import HttpResponseBase
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter, extend_schema
from rest_framework.decorators import action
from rest_framework.parsers import BaseParser
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.rules.refusal import Refusal
from deployments.browse.responses import build_download_response, build_picture_response
from deployments.browse.rules import ENTRIES_MAX
from deployments.browse.services import FileBrowser
from node.actors.rules.shapes import build_annotation_schema

PATH = OpenApiParameter("path", str, description="The path of a file or folder; default: `/`.")
# The names of the actions that `FilesMixin` adds.
FILES_ACTIONS = ("files", "file_write", "folder_make", "file_delete", "content")


class FileFacts(TypedDict, total=False):
    """A file, a link with its target `to`, or a folder with some of its `total` entries.

    `changed` is in seconds since 1970. `exact` is false if the name is no UTF-8. A `notice` says how old the files
    are, if they come from the site's copy because their machine is off. The root of a container has its `workdir`.
    """

    name: str
    type: str
    size: int
    mode: int
    changed: int
    to: str
    exact: bool
    notice: str
    workdir: str
    total: int
    entries: list[FileFacts]


class Written(TypedDict, total=False):
    """How many files and bytes have been written, and how many files were `replaced` by that."""

    files: int
    bytes: int
    replaced: int


class RawBodyParser(BaseParser):
    """A parser that leaves the body as it is."""

    media_type = "*/*"

    def parse(
        self, stream: Any, media_type: str | None = None, parser_context: Any = None
    ) -> dict[str, bytes]:
        """Return the body as the member `Content`."""
        return {"Content": stream.read()}


class FilesMixin:
    """Adds `files/` and `files/content/` to the resource of something with files."""

    def get_file_browser(self, request: Request, pk: str) -> FileBrowser:
        """Return the files of a row. Raise Refusal if the caller may not work on them."""
        raise NotImplementedError

    @extend_schema(
        parameters=[
            PATH,
            OpenApiParameter("offset", int, description="Leave out so many entries of a folder."),
            OpenApiParameter(
                "limit", int, description=f"Return at most so many entries, up to {ENTRIES_MAX}."
            ),
        ],
        responses={200: build_annotation_schema(FileFacts)},
    )
    @action(detail=True, filterset_fields=(), search_fields=(), parser_classes=[RawBodyParser])
    def files(self, request: Request, pk: str = "") -> Response:
        """Describe a file, or a folder with its entries: name, type, size, mode, and when it changed."""
        offset, limit = (
            _read_int_param(request, name, default) for name, default in (("offset", 0), ("limit", 1_000))
        )
        return Response(
            self.get_file_browser(request, pk).run_operation(
                "look", _read_path_param(request), offset, min(limit, ENTRIES_MAX)
            )
        )

    @extend_schema(
        parameters=[
            PATH,
            OpenApiParameter("overwrite", bool, description="Replace the file of a volume if it exists."),
        ],
        request={"application/octet-stream": OpenApiTypes.BINARY},
        responses={200: build_annotation_schema(Written)},
    )
    @files.mapping.put
    def file_write(self, request: Request, pk: str = "") -> Response:
        """Write a file of up to 1 MiB. `./dms deployments cp` and the WebSocket of exec take files of any size."""
        browser = self.get_file_browser(request, pk)
        folder, _, name = _read_path_param(request).rpartition("/")
        if not name:
            raise Refusal("invalid_request", "`path` must end with the name of the file")
        if browser.volume and request.query_params.get("overwrite", "").lower() not in ("true", "1"):
            _require_no_file(browser, f"{folder}/{name}")
        data = request.data.get("Content", b"") if isinstance(request.data, dict) else b""
        info = tarfile.TarInfo(name)
        info.size, info.mtime = len(data), int(time.time())
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
            tar.addfile(info, io.BytesIO(data))
        return Response(browser.run_operation("unpack", f"{folder}/", data=archive.getvalue()))

    @extend_schema(parameters=[PATH], request=None, responses={200: build_annotation_schema(FileFacts)})
    @files.mapping.post
    def folder_make(self, request: Request, pk: str = "") -> Response:
        """Make a folder."""
        return Response(self.get_file_browser(request, pk).run_operation("folder", _read_path_param(request)))

    @extend_schema(parameters=[PATH], responses={200: build_annotation_schema(FileFacts)})
    @files.mapping.delete
    def file_delete(self, request: Request, pk: str = "") -> Response:
        """Delete a file, or a folder with its content."""
        return Response(self.get_file_browser(request, pk).run_operation("delete", _read_path_param(request)))

    @extend_schema(
        parameters=[
            PATH,
            OpenApiParameter("show", bool, description="Send a picture in its own type, for a page."),
        ],
        responses={(200, "application/octet-stream", "application/x-tar", "image/*"): OpenApiTypes.BINARY},
    )
    @action(detail=True, url_path="files/content", filterset_fields=(), search_fields=())
    def content(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download a file, or a folder as a tar archive."""
        build_response = (
            build_picture_response if request.query_params.get("show") else build_download_response
        )
        return build_response(self.get_file_browser(request, pk), _read_path_param(request))


def _require_no_file(browser: FileBrowser, path: str) -> None:
    try:
        browser.run_operation("look", path, 0, 0)
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
    else:
        raise Refusal("exists", f"{path} exists", status=409, hint="overwrite=true replaces it")


def _read_path_param(request: Request) -> str:
    return str(request.query_params.get("path") or "/")


def _read_int_param(request: Request, name: str, default: int) -> int:
    text = str(request.query_params.get(name) or default)
    if not text.isdecimal() or len(text) > 9:
        raise Refusal("invalid_request", f"{name} must be a number, not {text[:20]!r}")
    return int(text)
