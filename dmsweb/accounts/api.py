"""The REST resource of people."""

from collections.abc import Iterator
from functools import cached_property
from typing import ClassVar

from django_filters import BooleanFilter, CharFilter, FilterSet
from pydantic import Field
from rest_framework import serializers, viewsets

from dmsweb.accounts.messages import ROLE_LAPSE_HELP, ListedAccount
from dmsweb.accounts.models import User
from dmsweb.accounts.services import get_user_by_name, list_accounts, query_own_users
from node.actors.rules.message import Message
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields

ROLE, MACHINE, ENABLE, DISABLE = (f"/dms/user/{word}" for word in ("role", "machine", "enable", "disable"))


class PersonSerializer(serializers.ModelSerializer[User]):
    """A person's account."""

    name = serializers.CharField(source="username", read_only=True)
    did = serializers.SerializerMethodField()
    role = serializers.SerializerMethodField(help_text="Empty if the account has no role.")
    role_lapse = serializers.SerializerMethodField(help_text=ROLE_LAPSE_HELP)
    admin = serializers.BooleanField(source="is_superuser", read_only=True)
    active = serializers.BooleanField(source="is_active", read_only=True)
    teams = serializers.SerializerMethodField()
    limits = serializers.SerializerMethodField(help_text="The most that the account may use at once.")

    class Meta:
        model = User
        fields = (
            "name",
            "did",
            "role",
            "role_lapse",
            "admin",
            "active",
            "machine_user",
            "teams",
            "limits",
            "last_login",
        )

    @cached_property
    def _accounts(self) -> dict[str, ListedAccount]:
        return {row["name"]: ListedAccount.model_validate(row) for row in list_accounts()}

    def get_did(self, user: User) -> str:
        return self._accounts[user.username].did

    def get_role(self, user: User) -> str:
        return self._accounts[user.username].role

    def get_role_lapse(self, user: User) -> str:
        return self._accounts[user.username].role_lapse

    def get_teams(self, user: User) -> list[str]:
        return self._accounts[user.username].teams

    def get_limits(self, user: User) -> list[str]:
        return self._accounts[user.username].limits


class PersonChange(Message):
    """Change the role of a person, their user of the machines, or whether their account is active."""

    role: str = Field("", min_length=1, description="The name of a role.")
    machine_user: str = Field("", max_length=32, description="A user of the machines; empty: none.")
    active: bool = Field(True, description="A disabled account loses its logins and tokens at once.")


class PersonFilter(FilterSet):  # type: ignore[misc]
    """The filters of people."""

    role = CharFilter("identity__holding__role__name", label="Role")
    active = BooleanFilter("is_active", label="Active")


class PersonViewSet(BehaviorViewSet, viewsets.ReadOnlyModelViewSet[User]):
    """The people who have an account on this site."""

    capability: ClassVar = "/dms/user/list"
    verbs: ClassVar = {
        "create": BehaviorAction("/dms/user/add"),
        "partial_update": BehaviorAction(ROLE, (MACHINE, ENABLE, DISABLE), PersonChange),
        "disable": BehaviorAction(DISABLE),
        "enable": BehaviorAction(ENABLE),
    }
    addressed = ("name",)
    serializer_class = PersonSerializer
    queryset = query_own_users()
    lookup_field, lookup_url_kwarg = "username", "name"
    lookup_value_regex = "[^/]+"
    filterset_class = PersonFilter
    ordering_fields: ClassVar = ["username", "last_login"]
    search_fields: ClassVar = ["username"]
    ordering: ClassVar = ["username"]

    def get_object(self) -> User:
        """Return the account of the address."""
        return get_user_by_name(self.key)

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[str, bool]:
        """Return the name of the new account."""
        return result["name"], True

    def list_behavior_calls(self, fields: RequestFields) -> Iterator[tuple[str, RequestFields]]:
        """Yield one behavior for each member of a PATCH."""
        if self.action != "partial_update":
            yield from super().list_behavior_calls(fields)
            return
        paths = {
            "role": ROLE,
            "machine_user": MACHINE,
            "active": ENABLE if fields.get("active") else DISABLE,
        }
        yield from ((path, fields) for name, path in paths.items() if name in fields)
