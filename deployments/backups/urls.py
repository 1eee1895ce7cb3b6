"""Pages of the backups of volumes."""

from django.urls import path

from deployments.backups import views

urlpatterns = [
    path("backups/", views.backup_list, name="volumes-backups"),
    path("backups/<int:number>/", views.backup_detail, name="volume-backup"),
    path("backups/<int:number>/restore/", views.backup_restore, name="volume-restore"),
    path("<int:pk>/backups/", views.backup_list, name="volume-backups"),
    path("<int:pk>/backups/ask/", views.backup_ask, name="volume-backup-ask"),
]
