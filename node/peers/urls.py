"""URLs of the pages of peers."""

from django.urls import path

from node.peers import views

urlpatterns = [
    path("", views.peer_list, name="peers"),
    path("invite/", views.peer_invite, name="peer-invite"),
    path("join/", views.peer_join, name="peer-join"),
    path("end/", views.peer_end, name="peer-end"),
    path("ping/", views.peer_ping, name="peer-ping"),
    path("topology/", views.topology_page, name="topology"),
    path("topology/sites/", views.topology_sites, name="topology-sites"),
    path("messages/", views.message_list, name="messages"),
    path("messages/act/", views.message_act, name="message-act"),
    path("<int:pk>/", views.peer_detail, name="peer"),
    path("<int:pk>/rtt/", views.peer_rtt, name="peer-rtt"),
    path("<int:pk>/block/", views.peer_block, name="peer-block"),
    path("<int:pk>/messages/<int:number>/", views.peer_message, name="peer-message"),
    path("invitations/<int:pk>/end/", views.invitation_end, name="invitation-end"),
]
