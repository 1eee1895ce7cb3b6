"""Routes of the site: pages of each app, REST under /api/v1/, the admin, health."""

from django.contrib import admin
from django.urls import URLPattern, URLResolver, include, path

from deployments.hooks.views import receive_hook_call
from deployments.machines.views import machine_invite, machines
from dmsweb.api.monitoring import MetricsView, livez, readyz
from dmsweb.site.views import first_run, site_settings
from node.backups.views import backups
from node.peers.views import landing

# django-allauth uses this view, too, when somebody tries too often.
handler429 = "dmsweb.accounts.login.views.too_many"
handler500 = "dmsweb.pages.faults.internal_error"
urlpatterns: list[URLPattern | URLResolver] = [
    path("livez", livez, name="livez"),
    path("readyz", readyz, name="readyz"),
    path("metrics", MetricsView.as_view(), name="metrics"),
    path("settings/", site_settings, name="settings"),
    path("backups/", backups, name="backups"),
    path("welcome/", first_run, name="first-run"),
    path("admin/", admin.site.urls),
    path("api/", include("dmsweb.api.urls")),
    path("nodes/", machines, name="nodes"),
    path("nodes/invite/", machine_invite, name="node-invite"),
    path("nodes/", include("node.urls")),
    path("deployments/", include("deployments.urls")),
    path("volumes/", include("deployments.volumes.urls")),
    path("volumes/", include("deployments.browse.urls")),
    path("volumes/", include("deployments.backups.urls")),
    path("volumes/", include("deployments.datasets.urls")),
    path("images/", include("deployments.images.urls")),
    path("schedules/", include("deployments.schedules.urls")),
    path("secrets/", include("deployments.secrets.views")),
    path("vm-images/", include("deployments.vms.urls")),
    path("queue/", include("deployments.queue.urls")),
    path("usage/", include("deployments.usage.urls")),
    path("costs/", include("deployments.costs.urls")),
    path("jobs/", include("deployments.remote.urls")),
    path("notices/", include("node.notices.urls")),
    path("hooks/<str:secret>", receive_hook_call, name="hook"),
    path("peers/", include("node.peers.urls")),
    path("help/", include("dmsweb.manual.urls")),
    path("join/", landing, name="invitation"),
    path("join/<slug:endpoint>", landing, name="invitation"),
    path("", include("dmsweb.pages.urls")),
]
