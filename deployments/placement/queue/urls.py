"""The page of the queue."""

from __future__ import annotations

from django.urls import path

from deployments.placement.queue import views

urlpatterns = [path("", views.queue, name="queue")]
