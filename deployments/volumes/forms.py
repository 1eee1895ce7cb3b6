"""The forms "New volume", "Upload" and "Download from an address"."""

from typing import Final, cast
from urllib.parse import urlsplit

from django import forms
from django.db.models import F, Q
from django.http import HttpRequest

from capabilities.caller import get_caller_identity
from capabilities.rules.hosts import is_loopback_host
from deployments.consent.selectors import list_accepted_sites
from deployments.pages.form.sections import read_nonblank_lines
from deployments.secrets.selectors import load_usable_secrets
from deployments.volumes.download import SOURCE_SCHEMES, WEB_SCHEMES, VolumeDownload, leaves_volume
from deployments.volumes.messages import NAME_PATTERN
from deployments.volumes.selectors import list_mountable_volumes
from node.models import Node, Volume

LITERAL_INPUT: Final = {"autocomplete": "off", "autocapitalize": "off", "spellcheck": "false"}


def _require_network_address(url: str) -> None:
    try:
        host = urlsplit(url).hostname
    except ValueError:
        raise forms.ValidationError("The host in this address is not valid.") from None
    if host and is_loopback_host(host):
        raise forms.ValidationError(
            f"The download runs in a container, where {host} is that container. "
            "Give the server's address in the network, or use Upload."
        )


class VolumeNameField(forms.RegexField):
    """The name of a volume."""

    default_error_messages = {  # noqa: RUF012
        "invalid": "A name has up to 128 letters, digits and _ . -, and begins with a letter or a digit."
    }

    def __init__(self, label: str, *, help_text: str = "", datalist: str = "") -> None:
        widget = forms.TextInput(LITERAL_INPUT | ({"list": datalist} if datalist else {}))
        super().__init__(NAME_PATTERN, strip=True, label=label, help_text=help_text, widget=widget)


class TargetVolumeForm(forms.Form):
    """One of the person's volumes, or the name and machine of a new one."""

    advanced_fields: tuple[str, ...] = ()

    name = VolumeNameField(
        "Volume", help_text="A new name, such as my-data, or one of your volumes.", datalist="own-volumes"
    )
    machine = forms.ChoiceField(required=False, help_text="Work with this volume runs on its machine.")

    def __init__(self, request: HttpRequest) -> None:
        # A link chooses only the volume. It must not preselect a secret and a server that would receive it.
        initial = {name: request.GET.get(name, "") for name in ("name", "machine")}
        super().__init__(request.POST if request.method == "POST" else None, initial=initial)
        self.owner = get_caller_identity(request)
        self.volumes = list_mountable_volumes(self.owner)
        usable = (
            Q(site="") | Q(site__in=list_accepted_sites(self.owner)) | Q(pk__in=self.volumes.values("node"))
        )
        machines = [
            (node.peer_id, f"{node.name} (its owner can read the files)" if node.site else node.name)
            for node in Node.known.filter(usable, left_at=None).order_by("site", "name")
        ]
        cast("forms.ChoiceField", self.fields["machine"]).choices = [("", "Default"), *machines]
        if len(machines) <= 1:
            del self.fields["machine"]

    @property
    def uses_advanced_fields(self) -> bool:
        """Whether one of the folded fields has a value."""
        return any(self[name].value() for name in self.advanced_fields)

    def find_volume(self) -> Volume | None:
        """Return the chosen volume if it exists. Of several with that name, it is the one that was used last."""
        volumes = self.volumes.filter(name=self.cleaned_data["name"])
        if peer_id := self.cleaned_data.get("machine"):
            volumes = volumes.filter(node__peer_id=peer_id)
        return volumes.order_by(F("mounted_at").desc(nulls_last=True)).first()


class NewVolumeForm(TargetVolumeForm):
    """The name and machine of a new volume."""

    name = VolumeNameField("Name", help_text="Such as scans or training-data.")


class DownloadForm(TargetVolumeForm):
    """The options of `volumes fill`."""

    field_order = ("source",)
    advanced_fields = ("secret", "include", "endpoint", "environment", "overwrite", "no_firewall")

    source = forms.CharField(
        label="Address",
        help_text="https://HOST/FILE, s3://BUCKET/PREFIX, or from Hugging Face hf://OWNER/MODEL or "
        "hf://datasets/OWNER/NAME.",
        widget=forms.TextInput(LITERAL_INPUT | {"inputmode": "url"}),
    )
    folder = forms.CharField(
        required=False,
        help_text="Optional: a folder in the volume, such as raw.",
        widget=forms.TextInput(LITERAL_INPUT),
    )
    secret = forms.ChoiceField(
        required=False,
        help_text="Store the token on the page Secrets first; for S3, KEY_ID:SECRET_KEY. "
        "The machine's owner can read it.",
    )
    include = forms.CharField(
        label="Only these files",
        required=False,
        help_text="For S3 and Hugging Face: a pattern on each line, such as *.json.",
        widget=forms.Textarea(LITERAL_INPUT | {"rows": "2"}),
    )
    endpoint = forms.CharField(
        label="Server",
        required=False,
        help_text="The address of an S3 server other than Amazon's, or of another hub.",
        widget=forms.TextInput(LITERAL_INPUT),
    )
    environment = forms.CharField(
        label="Variables",
        required=False,
        help_text="NAME=value on each line, such as HTTPS_PROXY or AWS_REGION.",
        widget=forms.Textarea(LITERAL_INPUT | {"rows": "2"}),
    )
    overwrite = forms.BooleanField(
        label="Overwrite files that were edited or came from elsewhere", required=False
    )
    no_firewall = forms.BooleanField(
        label="Allow servers in my own network",
        required=False,
        help_text="The download then reaches what your other work reaches. A machine without a firewall needs this.",
    )

    def __init__(self, request: HttpRequest) -> None:
        super().__init__(request)
        secrets = sorted({secret.full_name for secret in load_usable_secrets(self.owner).found.values()})
        cast("forms.ChoiceField", self.fields["secret"]).choices = [
            ("", "None"),
            *((name, name) for name in secrets),
        ]

    def clean_source(self) -> str:
        """Require a scheme that the download program knows."""
        source: str = self.cleaned_data["source"]
        if not source.lower().startswith(SOURCE_SCHEMES):
            raise forms.ValidationError("An address begins with https://, s3:// or hf://.")
        if source.lower().startswith(WEB_SCHEMES):
            _require_network_address(source)
        return source

    def clean_endpoint(self) -> str:
        """Require a web address."""
        endpoint: str = self.cleaned_data["endpoint"]
        if endpoint and not endpoint.startswith(WEB_SCHEMES):
            raise forms.ValidationError("The server's address begins with https:// or http://.")
        _require_network_address(endpoint)
        return endpoint

    def clean_folder(self) -> str:
        """Require a folder inside the volume."""
        folder: str = self.cleaned_data["folder"]
        if leaves_volume(folder):
            raise forms.ValidationError("This leads out of the volume. Name a folder in it, such as raw.")
        return folder

    def clean_environment(self) -> tuple[str, ...]:
        """Return the assignments."""
        assignments = read_nonblank_lines(self.cleaned_data, "environment")
        if any(assignment.find("=") < 1 for assignment in assignments):
            raise forms.ValidationError("Write NAME=value on each line.")
        return assignments

    def build_download(self) -> VolumeDownload:
        """Return the download that the valid form describes."""
        values = self.cleaned_data
        return VolumeDownload(
            volume=values["name"],
            source=values["source"],
            folder=values["folder"],
            secret=values["secret"],
            endpoint=values["endpoint"],
            include=read_nonblank_lines(values, "include"),
            environment=values["environment"],
            overwrite=values["overwrite"],
            no_firewall=values["no_firewall"],
        )
