"""The two REST endpoints with which a command line logs in. Callers have no account yet."""

from django.urls import reverse
from drf_spectacular.utils import extend_schema
from rest_framework import serializers
from rest_framework.permissions import AllowAny
from rest_framework.request import Request
from rest_framework.response import Response
from rest_framework.views import APIView

from capabilities.caller import get_caller_address
from capabilities.config.numbers import NUMBERS
from dmsweb.accounts.device.services import claim_device_token, start_device_login

NAME_MAX = 60


class LoginBeginSerializer(serializers.Serializer[None]):
    """The first request of a command line that logs in."""

    Challenge = serializers.CharField(max_length=64, help_text="SHA-256 of a secret, as hex digits.")
    Name = serializers.CharField(max_length=NAME_MAX, help_text="Name of the computer.")


class LoginBegunSerializer(serializers.Serializer[None]):
    """The code, and the page on which a person types it."""

    Code = serializers.CharField()
    Page = serializers.CharField()
    WaitS = serializers.FloatField()


class LoginClaimSerializer(serializers.Serializer[None]):
    """The secret whose hash began the login."""

    Secret = serializers.CharField(max_length=200)


class LoginClaimedSerializer(serializers.Serializer[None]):
    """The API token; empty while nobody has confirmed the login."""

    Token = serializers.CharField(allow_blank=True)


class DeviceView(APIView):
    """An endpoint that ignores logins and API tokens."""

    authentication_classes = ()
    permission_classes = (AllowAny,)


class LoginBeginView(DeviceView):
    """Begin to log in a command line."""

    @extend_schema(
        operation_id="login_begin",
        request=LoginBeginSerializer,
        responses={200: LoginBegunSerializer},
    )
    def post(self, request: Request) -> Response:
        """Return a code, which a person confirms on the page."""
        serializer = LoginBeginSerializer(data=request.data)
        serializer.is_valid(raise_exception=True)
        code = start_device_login(
            serializer.validated_data["Challenge"],
            serializer.validated_data["Name"],
            get_caller_address(request),
        )
        page = request.build_absolute_uri(reverse("device"))
        return Response({"Code": code, "Page": page, "WaitS": NUMBERS.device_login_wait_s})


class LoginClaimView(DeviceView):
    """Fetch the API token of a confirmed login."""

    @extend_schema(
        operation_id="login_claim",
        request=LoginClaimSerializer,
        responses={200: LoginClaimedSerializer},
    )
    def post(self, request: Request) -> Response:
        """Return the API token once. It is empty while nobody has confirmed the login."""
        serializer = LoginClaimSerializer(data=request.data)
        serializer.is_valid(raise_exception=True)
        return Response({"Token": claim_device_token(serializer.validated_data["Secret"]) or ""})
