"""Pages of container images."""

from django.urls import path

from deployments.images import views

urlpatterns = [
    path("", views.image_list, name="images"),
    path("pull/", views.image_pull, name="image-pull"),
    path("<int:pk>/delete/", views.image_delete, name="image-delete"),
]
