"""Pages of schedules."""

from django.urls import path

from deployments.schedules import views

urlpatterns = [
    path("", views.schedule_list, name="schedules"),
    path("<str:pk>/", views.schedule_page, name="schedule"),
    path("<str:pk>/act/", views.schedule_act, name="schedule-act"),
]
