"""Forms about the disk images of virtual machines, which the page of images shows."""

from django.urls import path

from deployments.vms import views

urlpatterns = [
    path("", views.vm_image_add, name="vm-image-add"),
    path("<int:pk>/delete/", views.vm_image_delete, name="vm-image-delete"),
]
