"""The page of the queue."""

from django.urls import path

from deployments.placement.queue import views

urlpatterns = [path("", views.queue, name="queue")]
