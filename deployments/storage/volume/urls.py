"""Pages of volumes."""

from __future__ import annotations

from django.urls import path

from deployments.storage.volume import views

urlpatterns = [
    path("", views.volume_list, name="volumes"),
    path("<int:pk>/", views.volume_detail, name="volume"),
    path("<int:pk>/delete/", views.volume_delete, name="volume-delete"),
    path("<int:pk>/assign/", views.volume_assign, name="volume-assign"),
]
