"""Pages of the usage."""

from django.urls import path

from deployments.usage import views

urlpatterns = [
    path("", views.usage, name="usage"),
    path("stop/", views.usage_stop, name="usage-stop"),
]
