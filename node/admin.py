"""The admin of nodes, their ledger, samples, events and nonces."""

from collections.abc import Mapping, Sequence
from typing import Any

from django import forms
from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern, path
from django.utils.html import format_html
from django.utils.safestring import SafeString

from capabilities.admin import ReadOnlyAdmin
from capabilities.audit.recorder import record_changes
from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from capabilities.services import is_root, record_audit_entry
from node.allowances.rules import parse_allowance
from node.allowances.services import set_allowances_for_everybody
from node.backups import admin as backup  # noqa: F401 - registers its pages
from node.guests import admin as guests  # noqa: F401 - registers its pages
from node.machines.views import node_offboard, node_onboard
from node.models import (
    Allowance,
    BenchmarkRun,
    FirewallRule,
    ForeignContainer,
    GuestOutput,
    Host,
    IdempotentRequest,
    Image,
    Invitation,
    KeptContainer,
    Leadership,
    LoggerSettings,
    NetworkHost,
    NodeEvent,
    Onboarding,
    Outgoing,
    Peer,
    PeerEvent,
    PoolMember,
    Reservation,
    SeenNonce,
    ServiceCertificate,
    ShownToken,
    SiteSettings,
    UsageSample,
    Volume,
)
from node.notices import admin as notices  # noqa: F401 - registers its pages
from node.pages.panel import render_in_admin
from node.pages.requests import flash_success, invoke_as_user
from node.pages.rules.formats import describe_connection
from node.pages.rules.states import get_state_display, get_state_label
from node.peers.selectors.live_status import map_peer_connections
from node.periodic import admin as periodic  # noqa: F401 - registers its page
from node.storage import admin as storage  # noqa: F401 - registers its pages

DELETE_VOLUME = "/dms/node/volume/delete"


def render_state_badge(name: str) -> SafeString:
    """Draw the word of a state in its colour, from the table that pages use."""
    state = get_state_display(name)
    return format_html('<span class="state state-{}">{}</span>', state.colour, state.word)


def invoke_and_report(
    request: HttpRequest, behavior: str, payload: Mapping[str, object], what: str, done: str
) -> None:
    """Invoke a behavior for one chosen row, and show the result."""
    try:
        flash_success(request, f"{what} {done}", invoke_as_user(request, behavior, payload))
    except Refusal as refusal:
        explanation = "; ".join(filter(None, (refusal.detail, refusal.hint)))
        messages.error(request, f"{what}: {explanation}")


class LineListField(forms.JSONField):
    """A list that people write with one item a line. JSON is accepted, too, because programs send it."""

    def __init__(self, help_text: str) -> None:
        super().__init__(required=False, help_text=help_text, widget=forms.Textarea({"rows": 4}))

    def to_python(self, value: Any) -> Any:
        """Return the document that the text means."""
        if not isinstance(value, str) or value.lstrip().startswith(("[", "{")):
            return super().to_python(value)
        return self.parse_lines([line.strip() for line in value.splitlines() if line.strip()])

    def parse_lines(self, lines: list[str]) -> Any:
        """Return the document with these lines."""
        return lines

    def bound_data(self, data: Any, initial: Any) -> Any:
        """Show a text that was sent as it was sent."""
        return data

    def prepare_value(self, value: Any) -> Any:
        """Return the text of a document."""
        if isinstance(value, dict):
            value = [f"{name}: {part}" for name, part in value.items()]
        return "\n".join(value) if isinstance(value, list) else value


class KeyValueLinesField(LineListField):
    """An object that people write with one `name: value` a line."""

    def parse_lines(self, lines: list[str]) -> Any:
        """Return the values by their names."""
        if wrong := [line for line in lines if ":" not in line]:
            raise forms.ValidationError(f"{wrong[0][:80]!r} has no name. Write it as in country: Germany.")
        return {name.strip(): part.strip() for name, _, part in (line.partition(":") for line in lines)}


class NodeForm(forms.ModelForm):  # type: ignore[type-arg]
    """The fields that the owner sets. `allowances` lists those for everybody."""

    location = KeyValueLinesField("Write continent, country and city each on a line, as in country: Germany.")
    allowances = LineListField(
        "Allowances for everybody, also on other sites, one a line, such as privileged. The machine's page has those "
        "for people and teams."
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.initial["allowances"] = self.instance.allowances

    def clean_location(self) -> object:
        """Return the location; an empty field removes it."""
        return self.cleaned_data["location"] or {}

    def clean_allowances(self) -> list[str]:
        """Return the allowances. Raise ValidationError when they are not a list or one is unknown."""
        present: list[str] = self.instance.allowances
        if self.add_prefix("allowances") not in self.data:
            return present
        lines = self.cleaned_data["allowances"] or []
        if not isinstance(lines, list) or not all(isinstance(line, str) and line for line in lines):
            raise forms.ValidationError("Write one name a line, such as privileged.")
        allowances = []
        for line in lines:
            allowance, reasons = (line, ()) if line in present else parse_allowance(*line.split(" ", 1))
            if reasons:
                raise forms.ValidationError(f"{reasons[0].message}: {reasons[0].hint}.")
            allowances.append(allowance)
        return allowances


class NodeAdmin(ReadOnlyAdmin):
    """The page of a node. A root can change its location and allowances; the audit log records it.

    `dmsweb.pages.admin.nodes` adds the list and the groups of fields, and registers the result.
    """

    form = NodeForm
    search_fields = ["name", "hostname", "peer_id"]
    exclude = ["public_key"]
    change_form_template = "admin/node.html"

    def get_urls(self) -> list[URLPattern]:
        """Add the pages on which a machine begins and ends to offer resources."""
        views = {"onboard": node_onboard, "offboard": node_offboard}

        def page(name: str) -> URLPattern:
            def view(request: HttpRequest, pk: str) -> HttpResponse:
                return render_in_admin(views[name], request, pk=pk)

            return path(f"<uuid:pk>/{name}/", self.admin_site.admin_view(view), name=f"node_{name}")

        return [*map(page, views), *super().get_urls()]

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Allow changes only by roots of the node: allowances decide what may run on the machine."""
        return request.user.is_authenticated and is_root(get_caller_identity(request))

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: bool) -> None:
        """Write the owner's two fields and nothing that the worker measures."""
        with record_changes() as recorder:
            obj.save(update_fields=["location"])
            set_allowances_for_everybody(
                obj, form.cleaned_data["allowances"], by=get_caller_identity(request)
            )
        record_audit_entry(
            actor=get_caller_identity(request).did,
            path="/dms/node/allowances",
            outcome="allowed",
            source="admin",
            remote_addr=request.META.get("REMOTE_ADDR", ""),
            request={"location": obj.location, "allowances": form.cleaned_data["allowances"]},
            changes=recorder.document(),
        )


@admin.register(Allowance)
class AllowanceAdmin(ReadOnlyAdmin):
    """Allowances of the nodes. People give and withdraw them on the node's page."""

    list_display = ["allowance", "node", "person", "team", "given_by", "given_at"]
    list_select_related = ["node", "person", "team__organisation", "given_by"]


@admin.register(FirewallRule)
class FirewallRuleAdmin(ReadOnlyAdmin):
    """Firewall rules of the nodes. Administrators change them on the page of a node's firewall."""

    list_display = ["whom", "node", "reach", "addresses"]
    list_select_related = ["node"]

    @admin.display(description="allowed addresses")
    def addresses(self, row: FirewallRule) -> str:
        """Return the allowed addresses as one line."""
        return ", ".join(row.allowed) or "none"


@admin.register(Onboarding)
class OnboardingAdmin(ReadOnlyAdmin):
    """Onboarded resources of each node; the node's page changes them."""

    list_display = ["node", "cpu_centicores", "ram_bytes", "disk_bytes", "no_gpu", "updated_at"]
    list_select_related = ["node"]


@admin.register(Reservation)
class ReservationAdmin(ReadOnlyAdmin):
    """The ledger's lines."""

    list_display = [
        "allocation_id",
        "state_shown",
        "node",
        "owner",
        "cpu_centicores",
        "ram_bytes",
        "expires_at",
    ]
    list_filter = ["state"]
    list_select_related = ["node", "owner"]
    search_fields = ["allocation_id", "deployment_id"]

    @admin.display(description="state", ordering="state")
    def state_shown(self, row: Reservation) -> SafeString:
        """Return the state in its colour."""
        return render_state_badge(row.state)


@admin.register(GuestOutput)
class GuestOutputAdmin(ReadOnlyAdmin):
    """The results and logs that the work of other sites has stored on the nodes."""

    list_display = ["deployment_id", "node", "owner", "results_bytes", "log_bytes"]
    list_select_related = ["node", "owner"]


@admin.register(KeptContainer)
class KeptContainerAdmin(ReadOnlyAdmin):
    """Ended containers that stay on the nodes."""

    list_display = ["allocation_id", "node", "owner", "size_bytes", "measured_at"]
    list_select_related = ["node", "owner"]
    search_fields = ["allocation_id"]


@admin.register(UsageSample)
class UsageSampleAdmin(ReadOnlyAdmin):
    """Usage samples of the nodes."""

    list_display = ["at", "node", "cpu_percent", "ram_used_bytes", "disk_used_bytes"]
    list_select_related = ["node"]


@admin.register(BenchmarkRun)
class BenchmarkRunAdmin(ReadOnlyAdmin):
    """Benchmarks of the nodes."""

    list_display = ["asked_at", "node", "status", "reason", "version", "ended_at"]
    list_filter = ["status"]
    list_select_related = ["node"]


@admin.register(ForeignContainer)
class ForeignContainerAdmin(ReadOnlyAdmin):
    """External containers on the nodes' engines."""

    list_display = ["name", "node", "state", "image", "ram_used_bytes", "seen_at"]
    list_filter = ["state"]
    list_select_related = ["node"]
    search_fields = ["name", "image", "container_id"]


@admin.register(Image)
class ImageAdmin(ReadOnlyAdmin):
    """Container images on all nodes; pulling and deleting one are behaviors."""

    list_display = ["label", "node", "owner", "size_bytes", "used_at"]
    list_filter = ["state", "brought"]
    list_select_related = ["node", "owner"]
    search_fields = ["label", "image_id"]


@admin.register(Volume)
class VolumeAdmin(ReadOnlyAdmin):
    """Volumes of all owners."""

    list_display = ["name", "node", "owner", "used_bytes", "measured_at"]
    list_select_related = ["node", "owner"]
    search_fields = ["name", "owner__name"]
    actions = ["delete_volumes"]
    action_warnings = {"delete_volumes": "This cannot be undone. Stopped deployments lose their data, too."}

    def describe_row(self, row: Volume) -> str:
        """Name the volume with its owner and node."""
        return f"{row.name} of {row.owner} on {row.node}"

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Leave out deleted volumes, whose files a worker removes a moment later."""
        return super().get_queryset(request).filter(delete_wanted=False)

    @admin.action(description="Delete with all files")
    def delete_volumes(self, request: HttpRequest, rows: QuerySet[Any]) -> None:
        """Delete the chosen volumes. Those that an allocation mounts stay."""
        for row in rows:
            payload = {"Name": row.name, "ID": row.pk, "Force": True}
            invoke_and_report(request, DELETE_VOLUME, payload, f"Volume {row.name}", "is deleted")


@admin.register(NodeEvent)
class NodeEventAdmin(ReadOnlyAdmin):
    """Timelines of nodes."""

    list_display = ["at", "node", "kind", "text", "actor"]
    list_filter = ["kind"]
    list_select_related = ["node"]
    search_fields = ["text"]


@admin.register(LoggerSettings)
class LoggerSettingsAdmin(ReadOnlyAdmin):
    """Logging settings of the nodes; a behavior or `./dms site logger` changes them. The key is never shown."""

    list_display = ["node", "level", "url", "elastic_enabled", "apm_url", "updated_at"]


@admin.register(SiteSettings)
class SiteSettingsAdmin(ReadOnlyAdmin):
    """The stored settings, which the page Settings changes. Passwords are never shown."""

    list_display = ["__str__", "address", "apps_domain", "mail_host", "login_issuer"]


@admin.register(IdempotentRequest)
class IdempotentRequestAdmin(ReadOnlyAdmin):
    """Requests with an Idempotency-Key, whose repeats get the stored response."""

    list_display = ["path", "caller", "work_id", "created_at"]


@admin.register(SeenNonce)
class SeenNonceAdmin(ReadOnlyAdmin):
    """Nonces that cannot be used again until their envelope has expired."""

    list_display = ["key", "expires_ns"]


@admin.register(Peer)
class PeerAdmin(ReadOnlyAdmin):
    """Known sites. Joining and hello create them; the page of peers ends them."""

    list_display = ["name", "did", "via", "connection", "since", "last_seen_at", "last_error"]
    search_fields = ["name", "did"]

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        """Ask for the connections once for the whole page."""
        connections = map_peer_connections(rows)
        for peer in rows:
            peer.current_connection = connections[peer.did]

    @admin.display(description="connection")
    def connection(self, peer: Any) -> str:
        """Return how the site is reached, or else its state."""
        connection = peer.current_connection
        if connection.path:
            return describe_connection(connection.path, connection.rtt_ms)
        return get_state_label(peer.shown_state)


@admin.register(PeerEvent)
class PeerEventAdmin(ReadOnlyAdmin):
    """Events of known sites."""

    list_display = ["at", "peer", "kind", "rtt_ms", "text"]
    list_filter = ["kind"]
    list_select_related = ["peer"]


@admin.register(PoolMember)
class PoolMemberAdmin(ReadOnlyAdmin):
    """The other members of this site's shared pools."""

    list_display = ["peer", "pool", "expires_at"]
    list_select_related = ["peer"]


@admin.register(ShownToken)
class ShownTokenAdmin(ReadOnlyAdmin):
    """Delegations of others that came with messages."""

    list_display = ["subject", "expires_at"]
    search_fields = ["subject"]


@admin.register(Outgoing)
class OutgoingAdmin(ReadOnlyAdmin):
    """Messages that wait for their delivery to other sites, with the last error."""

    list_display = ["peer", "behavior", "state", "created_at", "attempts", "next_try_at", "last_error"]
    list_filter = ["state"]
    list_select_related = ["peer"]


@admin.register(Invitation)
class InvitationAdmin(ReadOnlyAdmin):
    """Invitations. The site does not store their links."""

    list_display = ["note", "created_by", "created_at", "expires_at", "used_at", "used_by", "ended_at"]
    list_select_related = ["created_by"]


@admin.register(NetworkHost)
class NetworkHostAdmin(ReadOnlyAdmin):
    """The site's one libp2p host."""

    list_display = ["holder", "pid", "state", "since", "beat_at", "detail"]


@admin.register(Host)
class HostAdmin(ReadOnlyAdmin):
    """The nodes that have the site's keys."""

    list_display = ["node", "url", "address"]
    list_select_related = ["node"]


@admin.register(ServiceCertificate)
class ServiceCertificateAdmin(ReadOnlyAdmin):
    """The certificates that the site's nodes pin."""

    list_display = ["service"]


@admin.register(Leadership)
class LeadershipAdmin(ReadOnlyAdmin):
    """The lease of the site's leader."""

    list_display = ["term", "holder", "url", "since", "released"]
