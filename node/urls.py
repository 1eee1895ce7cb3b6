"""Pages of nodes."""

from django.urls import path

from node.firewall import views as views_firewall
from node.machines import views
from node.profile import views as views_profile

urlpatterns = [
    path("<uuid:pk>/", views.node_detail, name="node"),
    path("<uuid:pk>/samples/", views.node_samples, name="node-samples"),
    path("<uuid:pk>/onboard/", views.node_onboard, name="node-onboard"),
    path("<uuid:pk>/offboard/", views.node_offboard, name="node-offboard"),
    path("<uuid:pk>/benchmark/", views_profile.node_benchmark, name="node-benchmark"),
    path("<uuid:pk>/capability/", views_profile.node_capability, name="node-capability"),
    path("<uuid:pk>/firewall/", views_firewall.node_firewall, name="node-firewall"),
    path("<uuid:pk>/drain/", views.node_drain, name="node-drain"),
]
