"""Routes of Help."""

from django.urls import path

from dmsweb.manual import views

urlpatterns = [
    path("", views.contents, name="help"),
    path("file/<path:name>", views.attachment, name="help-file"),
    path("<path:name>/", views.page, name="help-page"),
]
