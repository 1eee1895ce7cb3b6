"""The address of a hook. Its secret is the only login, and its answers are for programs."""

from django.http import HttpRequest, HttpResponse, JsonResponse
from django.utils import timezone
from django.views.decorators.cache import never_cache
from django.views.decorators.csrf import csrf_exempt

from capabilities.caller import get_caller_address
from capabilities.rules.refusal import Refusal
from deployments.hooks.calls import accept_hook_call, get_hook_by_secret
from deployments.hooks.rules import parse_hook_event


@csrf_exempt
@never_cache
def receive_hook_call(request: HttpRequest, secret: str) -> HttpResponse:
    """Answer 202 for a call that will be applied, and 200 for one that changes nothing."""
    if request.method != "POST":  # chat programs fetch the links that people paste
        refusal = Refusal("method_not_allowed", "a hook takes only POST", status=405, hint="curl -X POST")
        return _build_problem_response(refusal, {"Allow": "POST"})
    try:
        hook = get_hook_by_secret(secret)
        # Unlike `body`, `read` has no limit of Django's. `BodyLimit` has applied that of a hook.
        event = parse_hook_event(
            {name.lower(): value for name, value in request.headers.items()}, request.read()
        )
        call = accept_hook_call(hook, event, remote_addr=get_caller_address(request), now=timezone.now())
    except Refusal as refusal:
        return _build_problem_response(refusal, {})
    body = {"call": call.pk, "state": call.state, "reason": call.reason}
    return JsonResponse(body, status=202 if call.due_at else 200)


def _build_problem_response(refusal: Refusal, headers: dict[str, str]) -> JsonResponse:
    kind = "application/problem+json"
    return JsonResponse(refusal.to_problem(), status=refusal.status, content_type=kind, headers=headers)
