"""Routes below /api/."""

from django.urls import include, path
from drf_spectacular.views import SpectacularAPIView
from rest_framework.routers import DefaultRouter, Route

from deployments.allocations.api import AllocationViewSet, TombstoneViewSet
from deployments.api import DeploymentViewSet, EventViewSet
from deployments.arrays.api import ArrayViewSet
from deployments.bids.api import BidRequestViewSet, BidViewSet
from deployments.code.api import CodeArchiveView, ReproductionView
from deployments.comparisons.api import CodeDifferenceView, ComparisonView
from deployments.datasets.api import DatasetViewSet
from deployments.exec.api import ExecSessionViewSet
from deployments.images.api import ImageViewSet
from deployments.remote.api import JobViewSet, PartViewSet
from deployments.schedules.api import ScheduleViewSet
from deployments.secrets.api import SecretViewSet
from deployments.transfers.api import TransferViewSet
from deployments.updates.api import VersionViewSet
from deployments.volumes.api import VolumeViewSet
from dmsweb.accounts.api import PersonViewSet
from dmsweb.accounts.device.api import LoginBeginView, LoginClaimView
from dmsweb.api.actor import BroadcastView, HandleView, InvokeView, SendView
from dmsweb.api.behaviors import BehaviorView, CatalogueView, RootView
from dmsweb.api.machines import MachineViewSet
from dmsweb.api.me import ApiTokenViewSet, AuditViewSet, GrantViewSet, MeView
from dmsweb.api.problems import not_found_view
from dmsweb.pages.api_reference import DocsView, StoredDocument
from node.machines.api import NodeEventViewSet, NodeViewSet, PortViewSet, ReservationViewSet
from node.peers.api import (
    InvitationViewSet,
    NetworkHostViewSet,
    OutgoingViewSet,
    PeerEventViewSet,
    PeerViewSet,
)


class Router(DefaultRouter):
    """DRF's router with our root. Actions come before rows, because the name of a deployment may have slashes."""

    APIRootView = RootView
    include_format_suffixes = False
    routes = sorted(
        DefaultRouter.routes, key=lambda route: (route.detail, route.detail and isinstance(route, Route))
    )


router = Router()
# Both forms work, with and without the last slash, so that clients need not follow redirects.
router.trailing_slash = "/?"
router.register("deployments", DeploymentViewSet)
router.register("allocations", AllocationViewSet)
router.register("arrays", ArrayViewSet)
router.register("schedules", ScheduleViewSet)
router.register("versions", VersionViewSet)
router.register("events", EventViewSet)
router.register("bid-requests", BidRequestViewSet)
router.register("bids", BidViewSet)
router.register("shares", PartViewSet)
router.register("jobs", JobViewSet)
router.register("tombstones", TombstoneViewSet)
router.register("exec-sessions", ExecSessionViewSet)
router.register("nodes", NodeViewSet)
router.register("machines", MachineViewSet, "machine")
router.register("transfers", TransferViewSet)
router.register("volumes", VolumeViewSet)
router.register("datasets", DatasetViewSet, "dataset")
router.register("images", ImageViewSet)
router.register("secrets", SecretViewSet)
router.register("node-events", NodeEventViewSet)
router.register("reservations", ReservationViewSet)
router.register("ports", PortViewSet)
router.register("peers", PeerViewSet)
router.register("peer-events", PeerEventViewSet)
router.register("outgoing", OutgoingViewSet)
router.register("invitations", InvitationViewSet)
router.register("network-hosts", NetworkHostViewSet)
router.register("people", PersonViewSet, "person")
router.register("tokens", ApiTokenViewSet)
router.register("grants", GrantViewSet)
router.register("audit", AuditViewSet)

v1 = [
    path("behaviors/", CatalogueView.as_view(), name="behaviors"),
    path("actor/handle", HandleView.as_view(), name="actor-handle"),
    path("actor/send", SendView.as_view(), name="actor-send"),
    path("actor/invoke", InvokeView.as_view(), name="actor-invoke"),
    path("actor/broadcast", BroadcastView.as_view(), name="actor-broadcast"),
    path("login/begin", LoginBeginView.as_view(), name="login-begin"),
    path("login/claim", LoginClaimView.as_view(), name="login-claim"),
    path("me/", MeView.as_view(), name="me"),
    path("comparison/", ComparisonView.as_view(), name="comparison"),
    path("code/", ReproductionView.as_view(), name="code"),
    path("code/archive/", CodeArchiveView.as_view(), name="code-archive"),
    path("code/difference/", CodeDifferenceView.as_view(), name="code-difference"),
    *router.urls,
    # All other paths below /api/v1/ are behaviors, or do not exist.
    path("<path:path>", BehaviorView.as_view(), name="behavior"),
]
urlpatterns = [
    path("schema/", SpectacularAPIView.as_view(generator_class=StoredDocument), name="schema"),
    path("docs/", DocsView.as_view(url_name="schema"), name="docs"),
    path("v1/", include((v1, "api"))),
    path("<path:path>", not_found_view),
]
