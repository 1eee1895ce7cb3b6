"""The page of a volume's files."""

from django.urls import path

from deployments.browse.views import volume_files

urlpatterns = [path("<int:pk>/files/", volume_files, name="volume-files")]
