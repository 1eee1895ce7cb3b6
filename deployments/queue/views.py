"""The page that shows who waits in which order and why, and the weights of the groups."""

from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.views.decorators.http import require_http_methods

from capabilities.caller import get_caller_identity
from deployments.queue.selectors import list_visible_queue, list_visible_queue_groups
from node.actors import invocation
from node.pages.requests import flash_refusals, invoke_as_user, require_page_capabilities

LIST = "/dms/node/queue/list"
SET_WEIGHT = "/dms/node/queue/share"


@login_required
@require_http_methods(["GET", "POST"])
def queue(request: HttpRequest) -> HttpResponse:
    """Show the queue. A POST sets the weight of a group."""
    require_page_capabilities(request, LIST)
    identity = get_caller_identity(request)
    if request.method == "POST":
        with flash_refusals(request):
            set_to = invoke_as_user(
                request,
                SET_WEIGHT,
                {"Name": request.POST.get("name", ""), "Weight": request.POST.get("weight", "")},
            )
            messages.success(request, f"The weight of {set_to['Name']} is {set_to['Share']:g} from now on.")
        return redirect("queue")
    context = {
        "waiting": list_visible_queue(identity),
        "groups": list_visible_queue_groups(identity),
        "may_set": invocation.can_invoke(identity, SET_WEIGHT),
    }
    return render(request, "queue/page.html", context)
