"""The page of the queue."""

from django.urls import path

from deployments.queue import views

urlpatterns = [path("", views.queue, name="queue")]
