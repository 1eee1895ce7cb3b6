"""Tells the browser which paths of a folder its ignore file excludes, by the rules of the command line's upload."""

from __future__ import annotations

import time
from enum import StrEnum
from typing import Final

from django import forms
from django.contrib.auth.decorators import login_required
from django.core.exceptions import ValidationError
from django.http import HttpRequest, JsonResponse
from django.views.decorators.http import require_POST

from capabilities.rules.refusal import Refusal
from deployments.pages.form.page import NEW
from deployments.spec.formats.ignore import IGNORE_MAX_BYTES, IgnoreRules
from node.pages.requests import require_page_capabilities

PATH_MAX_BYTES: Final = 4096
# The largest ignore files are slow to match, and the person chooses both the file and the paths.
MATCHING_MAX_S: Final = 10.0


class PathVerdict(StrEnum):
    """Whether a file or folder is uploaded. static/dms/ignore.js has the same words."""

    SENT = "sent"
    # An exception, such as `!data/labels.csv`, may still name something in this folder.
    IGNORED = "ignored"
    IGNORED_WITH_CONTENT = "ignored-with-content"


class IgnoreQueryForm(forms.Form):
    """An ignore file under its own name, and a JSON list of paths in its folder."""

    ignore_file = forms.FileField(allow_empty_file=True)
    paths = forms.JSONField()

    def clean_paths(self) -> list[bytes]:
        """Return the paths as the bytes that the rules match."""
        paths = self.cleaned_data["paths"]
        if not isinstance(paths, list) or not all(isinstance(path, str) for path in paths):
            raise ValidationError("Give a list of texts.")
        encoded = [path.encode(errors="replace") for path in paths]
        if any(len(path) > PATH_MAX_BYTES for path in encoded):
            raise ValidationError(f"A path may have at most {PATH_MAX_BYTES} bytes.")
        return encoded


@require_POST
@login_required
def match_ignored_paths(request: HttpRequest) -> JsonResponse:
    """Return a verdict for each path. Nothing is stored."""
    require_page_capabilities(request, NEW)
    form = IgnoreQueryForm(request.POST, request.FILES)
    if not form.is_valid():
        detail = " ".join(f"{name}: {errors[0]}" for name, errors in form.errors.items())
        return JsonResponse({"detail": detail}, status=400)
    ignore_file = form.cleaned_data["ignore_file"]
    try:
        rules = IgnoreRules.for_upload({ignore_file.name: ignore_file.read(IGNORE_MAX_BYTES + 1)}.get)
        return JsonResponse({"verdicts": _list_verdicts(rules, form.cleaned_data["paths"])})
    except Refusal as refusal:
        return JsonResponse({"detail": refusal.detail_with_hint}, status=refusal.status)


def _list_verdicts(rules: IgnoreRules, paths: list[bytes]) -> list[PathVerdict]:
    """Raise Refusal if matching takes too long."""
    deadline = time.monotonic() + MATCHING_MAX_S
    verdicts = []
    for path in paths:
        if time.monotonic() > deadline:
            raise Refusal("invalid_ignore_file", "the ignore file takes too long", hint="use fewer patterns")
        if not rules.matches(path):
            verdicts.append(PathVerdict.SENT)
        elif rules.matches_all(path):
            verdicts.append(PathVerdict.IGNORED_WITH_CONTENT)
        else:
            verdicts.append(PathVerdict.IGNORED)
    return verdicts
