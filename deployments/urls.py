"""Pages of deployments."""

from django.urls import path

from deployments import views
from deployments.allocations import views as allocation_views
from deployments.app_templates.views import template_add
from deployments.arrays.pages.views import ROUTES as OF_ARRAYS
from deployments.comparisons.views import best_tasks_card, code_difference_page, comparison_page
from deployments.hooks import views as hook
from deployments.metrics.views import metrics_card
from deployments.moves.views import deployment_move
from deployments.networks import views as network
from deployments.pages.actions.views import ROUTES as SELECTION_ROUTES
from deployments.pages.form import views as form_views
from deployments.pages.form import views as gallery
from deployments.pages.form.folder_selection import select_folder_files
from deployments.pages.tabs import views as tabs
from deployments.pages.tabs.addresses import make_id_route, make_name_route
from deployments.results import views as results_views
from deployments.updates.pages import views as update_views

# The pages of one deployment: the end of the address, the view, and the name of the route.
PAGES = (
    ("", tabs.overview, "deployment"),
    ("logs/", tabs.logs, "deployment-logs"),
    ("terminal/", tabs.first_terminal, "deployment-terminal"),
    ("terminal/<str:allocation>/", tabs.terminal, "terminal"),
    ("files/", tabs.first_files, "deployment-files"),
    ("files/<str:allocation>/", tabs.allocation_files, "allocation-files"),
    ("versions/", update_views.deployment_versions, "deployment-versions"),
    ("usage/", tabs.usage, "deployment-usage"),
    ("network/", network.network, "deployment-network"),
    ("settings/", tabs.settings, "deployment-settings"),
    ("details/", tabs.details, "deployment-details"),
    ("change/", update_views.deployment_change, "deployment-change"),
    ("continue/", update_views.deployment_continue, "deployment-continue"),
    ("rollback/<int:number>/", update_views.deployment_rollback, "deployment-rollback"),
    ("move/", deployment_move, "deployment-move"),
)
urlpatterns = [
    path("", views.deployment_list, name="deployments"),
    path("new/", form_views.deployment_new, name="deployment-new"),
    path("check/", form_views.deployment_check, name="deployment-check"),
    path("new/summary/", form_views.deployment_summary, name="deployment-summary"),
    path("new/selection/", select_folder_files, name="folder-selection"),
    path("new/apps/", gallery.gallery, name="template-gallery"),
    path("new/apps/<str:catalogue>/<str:name>", gallery.logo, name="template-logo"),
    path("templates/", template_add, name="template-add"),
    path("compare/", comparison_page, name="comparison"),
    path("compare/code/", code_difference_page, name="code-difference"),
    *OF_ARRAYS,
    path("arrays/<array:array>/best/", best_tasks_card, name="array-best"),
    *SELECTION_ROUTES,
    path("<str:pk>/stats/", allocation_views.deployment_stats, name="deployment-stats"),
    path("<str:pk>/stats/series/", allocation_views.deployment_series, name="deployment-series"),
    path("<str:pk>/results/card/", results_views.results_card, name="job-results"),
    path("<str:pk>/results/download/", results_views.download_results, name="job-results-download"),
    path("<str:pk>/update/", update_views.deployment_update, name="deployment-update"),
    path("<str:pk>/delete/", views.deployment_delete, name="deployment-delete"),
    path("<str:pk>/allocation/", views.deployment_allocation, name="deployment-allocation"),
    path("<str:pk>/start/", views.deployment_start, name="deployment-start"),
    path("<str:pk>/share/", views.deployment_share, name="deployment-share"),
    path("<str:pk>/connect/", network.connect, name="deployment-connect"),
    path("<str:pk>/disconnect/", network.disconnect, name="deployment-disconnect"),
    path("<str:pk>/hook/", hook.hook_set, name="deployment-hook"),
    path("<str:pk>/leave/", views.deployment_leave, name="deployment-leave"),
    path("<str:pk>/shutdown/", views.deployment_shutdown, name="deployment-shutdown"),
    path("<str:pk>/metrics/", metrics_card, name="deployment-metrics"),
    path("<str:pk>/head/", tabs.head_alone, name="deployment-head"),
    *(make_id_route(*page) for page in PAGES),
    # These come last: an owner and a name could be read into most addresses above.
    *(make_name_route(*page) for page in PAGES),
]
