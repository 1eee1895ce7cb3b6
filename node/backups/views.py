"""The page of the site's backups, with the form that sets them up."""

from http import HTTPStatus
from typing import Any, Final

from django import forms
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.utils.text import capfirst
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters
from django.views.decorators.http import require_http_methods

from capabilities.rules.refusal import Refusal
from node.backups.behaviors import PROVE, REMOVE, START, STATUS
from node.backups.messages import BackupSettings, BackupSettingsRequest, BackupStatusResponse
from node.backups.models import BackupRepository
from node.backups.selectors import SET
from node.backups.services import NIGHTLY, SCHEDULE_FIELDS
from node.pages.forms import BehaviorForm
from node.pages.requests import (
    flash_refusals,
    invoke_as_user,
    invoke_as_user_typed,
    require_page_capabilities,
)
from node.selectors import host_node

BUTTONS: Final = {
    "start": (START, "The backup begins."),
    "prove": (PROVE, "The restore test begins."),
    "remove": (REMOVE, "The site makes no more backups. The repository keeps its files."),
}

PLAIN: Final = {"autocomplete": "off", "autocapitalize": "off", "spellcheck": "false"}
# The groups of fields that most sites leave empty.
FOLDED: Final = {
    "For S3": ("access_key", "secret_key", "region"),
    "For SFTP": ("ssh_key", "host_key"),
    "For a repository that exists": ("key",),
}


def _build_text_field(label: str, hint: str = "", example: str = "") -> forms.CharField:
    widget = forms.TextInput(PLAIN | {"placeholder": example})
    return forms.CharField(label=label, help_text=hint, required=False, widget=widget)


def _build_secret_field(label: str, hint: str = "") -> forms.CharField:
    widget = forms.PasswordInput({"autocomplete": "new-password"})
    return forms.CharField(label=label, help_text=hint, required=False, widget=widget)


class SecretTextarea(forms.Textarea):
    """A secret of several lines, which a page never sends back."""

    def format_value(self, value: Any) -> None:
        """Show nothing."""


class BackupForm(BehaviorForm):
    """The place and the times of backups. An empty credential keeps the stored one."""

    address = _build_text_field(
        "Address",
        "A folder on another disk, s3:https://HOST/BUCKET or sftp://USER@HOST/FOLDER.",
        "/mnt/backups/dms",
    )
    access_key = _build_text_field("Access key")
    secret_key = _build_secret_field("Secret key")
    region = _build_text_field("Region", "Most servers need none.")
    ssh_key = forms.CharField(
        label="Private SSH key",
        help_text="It must have no passphrase, and the server must admit it.",
        required=False,
        widget=SecretTextarea(PLAIN | {"rows": "3"}),
    )
    host_key = _build_text_field(
        "Public key of the server",
        "The line in its /etc/ssh/ssh_host_ed25519_key.pub. The site believes no other key.",
        "ssh-ed25519 AAAA…",
    )
    key = _build_secret_field("Key of the repository", "A new repository needs none: the site makes its key.")
    schedule = _build_text_field("Schedule", "A cron line, or as in “every 6h”. Empty: only on request.")
    time_zone = _build_text_field("Time zone", example="Europe/Berlin")
    keep_daily = forms.IntegerField(label="Days to keep", min_value=0, max_value=1000)
    keep_weekly = forms.IntegerField(label="Weeks to keep", min_value=0, max_value=1000)
    keep_monthly = forms.IntegerField(label="Months to keep", min_value=0, max_value=1000)

    def __init__(self, present: BackupSettings | None, data: QueryDict | None = None) -> None:
        values = present or BackupRepository(schedule=NIGHTLY)
        super().__init__(
            data, initial={name: getattr(values, name) for name in ("address", *SCHEDULE_FIELDS)}
        )

    def folded(self) -> list[tuple[str, list[forms.BoundField], bool]]:
        """Return each folded group with its title, and whether it is open because it has a value or a fault."""
        groups = [(title, [self[name] for name in names]) for title, names in FOLDED.items()]
        return [
            (title, fields, any(field.errors or field.value() for field in fields))
            for title, fields in groups
        ]

    def payload(self) -> dict[str, Any]:
        """Return the request. It leaves out an unchanged address, so the times can change while the server is down."""
        request_fields = BackupSettingsRequest.model_fields
        names = (name for name in self.fields if name in SCHEDULE_FIELDS or name in self.changed_data)
        return {str(request_fields[name].alias): self.cleaned_data[name] for name in names}


@never_cache
@login_required
@sensitive_post_parameters("key", "secret_key", "ssh_key")
@require_http_methods(["GET", "HEAD", "POST"])
def backups(request: HttpRequest) -> HttpResponse:
    """Show the last backup and the last proof. A POST presses a button, or saves the settings."""
    require_page_capabilities(request, STATUS)
    if button := BUTTONS.get(request.POST.get("do", "")):
        require_page_capabilities(request, button[0])
        with flash_refusals(request):
            _warn_of_abandoned_backups(request, invoke_as_user(request, button[0], {}).get("LeftBehind", ""))
            messages.success(request, button[1])
        return redirect("backups")
    backup_status = _fetch_status(request)
    if request.method != "POST":
        return _render_page(request, backup_status, BackupForm(backup_status.settings))
    require_page_capabilities(request, SET)
    form = BackupForm(backup_status.settings, request.POST)
    if form.is_valid():
        try:
            response = invoke_as_user(request, SET, form.payload())
        except Refusal as refusal:
            form.add_refusal_errors(refusal)
        else:
            _warn_of_abandoned_backups(request, response["LeftBehind"])
            if key := response["Password"]:  # no redirect, because the session must not hold the key
                return render(request, "backups/site_key.html", {"key": key, "shown": _fetch_status(request)})
            messages.success(request, "The settings of the backups are saved.")
            return redirect("backups")
    return _render_page(request, backup_status, form)


def _warn_of_abandoned_backups(request: HttpRequest, left_behind: str) -> None:
    if left_behind:
        messages.warning(request, f"{capfirst(left_behind)}.")


def _fetch_status(request: HttpRequest) -> BackupStatusResponse:
    response = invoke_as_user_typed(request, STATUS, {})
    assert isinstance(response, BackupStatusResponse)
    return response


def _render_page(request: HttpRequest, backup_status: BackupStatusResponse, form: BackupForm) -> HttpResponse:
    status = HTTPStatus.UNPROCESSABLE_ENTITY if form.errors else HTTPStatus.OK
    context = {"shown": backup_status, "form": form, "node": host_node()}
    return render(request, "backups/site_page.html", context, status=status)
