"""Pages of notices."""

from django.urls import path

from node.notices import views

urlpatterns = [
    path("", views.notices, name="notices"),
    path("bell/", views.bell, name="bell"),
    path("channels/", views.channels, name="notice-channels"),
]
