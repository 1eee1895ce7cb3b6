"""Pages of datasets."""

from django.urls import path

from deployments.datasets import views

urlpatterns = [
    path("datasets/", views.dataset_list, name="datasets"),
    path("datasets/<int:pk>/withdraw/", views.dataset_withdraw, name="dataset-withdraw"),
    path("<int:pk>/publish/", views.volume_publish, name="volume-publish"),
]
