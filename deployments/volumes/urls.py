"""Pages of volumes."""

from django.urls import path

from deployments.volumes import views
from deployments.volumes.views import volume_download, volume_new, volume_upload

urlpatterns = [
    path("", views.volume_list, name="volumes"),
    path("new/", volume_new, name="volume-new"),
    path("upload/", volume_upload, name="volume-upload"),
    path("download/", volume_download, name="volume-download"),
    path("<int:pk>/", views.volume_detail, name="volume"),
    path("<int:pk>/delete/", views.volume_delete, name="volume-delete"),
    path("<int:pk>/assign/", views.volume_assign, name="volume-assign"),
]
