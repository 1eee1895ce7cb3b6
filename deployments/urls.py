"""Pages of deployments."""

from __future__ import annotations

from django.urls import path

from deployments import views
from deployments.allocation import views as allocation_views
from deployments.browse import views as browse_views
from deployments.pages.change import views as change_views
from deployments.pages.change.moving import deployment_move
from deployments.pages.form import views as form_views
from deployments.template.views import template_add

urlpatterns = [
    path("", views.deployment_list, name="deployments"),
    path("new/", form_views.deployment_new, name="deployment-new"),
    path("check/", form_views.deployment_check, name="deployment-check"),
    path("new/summary/", form_views.deployment_summary, name="deployment-summary"),
    path("templates/", template_add, name="template-add"),
    path("<str:pk>/", views.deployment_detail, name="deployment"),
    path("<str:pk>/stats/", allocation_views.deployment_stats, name="deployment-stats"),
    path("<str:pk>/stats/series/", allocation_views.deployment_series, name="deployment-series"),
    path("<str:pk>/change/", change_views.deployment_change, name="deployment-change"),
    path("<str:pk>/update/", change_views.deployment_update, name="deployment-update"),
    path("<str:pk>/move/", deployment_move, name="deployment-move"),
    path("<str:pk>/versions/", change_views.deployment_versions, name="deployment-versions"),
    path("<str:pk>/rollback/<int:number>/", change_views.deployment_rollback, name="deployment-rollback"),
    path("<str:pk>/delete/", views.deployment_delete, name="deployment-delete"),
    path("<str:pk>/allocation/", views.deployment_allocation, name="deployment-allocation"),
    path("<str:pk>/start/", views.deployment_start, name="deployment-start"),
    path("<str:pk>/share/", views.deployment_share, name="deployment-share"),
    path("<str:pk>/leave/", views.deployment_leave, name="deployment-leave"),
    path("<str:pk>/files/<str:allocation>/", browse_views.allocation_files, name="allocation-files"),
    path("<str:pk>/shutdown/", views.deployment_shutdown, name="deployment-shutdown"),
    path("<str:owner>/<str:name>/", views.deployment_named),
]
