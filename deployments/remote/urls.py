"""URLs of the pages of jobs and received bid requests."""

from django.urls import path

from deployments.remote import views as views_jobs

urlpatterns = [
    path("", views_jobs.job_list, name="jobs"),
    path("requests/", views_jobs.request_list, name="bid-requests"),
    path("<str:pk>/stop/", views_jobs.job_stop, name="job-stop"),
]
