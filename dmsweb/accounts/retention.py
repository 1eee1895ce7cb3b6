"""The retention of rows about people, and of Django's and django-allauth's own tables."""

from __future__ import annotations

from capabilities.retention import Aged, Follows, Rule, Stays
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.times import DAY_S

BY_THE_CODE = "migrations create them from the code"
RULES: list[Rule] = [
    Stays(model="accounts.User", why="one for each person"),
    Aged(
        model="accounts.LoginLink",
        why="deleted a day after it has expired",
        moment="expires_at",
        kept_s=DAY_S,
    ),
    Aged(model="accounts.DeviceLogin", why="deleted when it has expired", moment="expires_at", kept_s=0.0),
    Aged(
        model="accounts.PersonInvitation",
        why="deleted some time after it has expired",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    Follows(model="account.EmailAddress", why="one or two for each person", parent="accounts.User"),
    Follows(model="account.EmailConfirmation", why="deleted with its address", parent="account.EmailAddress"),
    Follows(model="mfa.Authenticator", why="second factors of a person", parent="accounts.User"),
    Follows(
        model="socialaccount.SocialAccount", why="one for each identity provider", parent="accounts.User"
    ),
    Follows(model="socialaccount.SocialToken", why="none are stored", parent="socialaccount.SocialAccount"),
    Stays(model="socialaccount.SocialApp", why="identity providers come from the settings"),
    Aged(
        model="usersessions.UserSession",
        why="as long as a login may last",
        moment="created_at",
        kept_s=NUMBERS.login_kept_s,
    ),
    Aged(
        model="accounts.ApiToken",
        why="deleted some time after it has expired",
        moment="expiry",
        kept_s=NUMBERS.expired_kept_s,
    ),
    Aged(model="sessions.Session", why="deleted when it has expired", moment="expire_date", kept_s=0.0),
    Aged(
        model="admin.LogEntry",
        why="what people changed in the admin",
        moment="action_time",
        kept_s=NUMBERS.audit_kept_s,
    ),
    Stays(model="capabilities.Role", why="people create them; the code creates the built-in ones"),
    Follows(model="capabilities.RoleHolding", why="one for each person", parent="capabilities.Identity"),
    Stays(model="capabilities.Organisation", why="people create and remove them"),
    Follows(
        model="capabilities.JoinRequest",
        why="at most one for each person and organisation, until somebody answers it",
        parent="capabilities.Organisation",
    ),
    Follows(
        model="capabilities.Membership",
        why="people create and remove them",
        parent="capabilities.Organisation",
    ),
    Follows(
        model="capabilities.Team", why="people create and remove them", parent="capabilities.Organisation"
    ),
    Follows(
        model="capabilities.TeamMembership", why="people create and remove them", parent="capabilities.Team"
    ),
    Stays(model="auth.Permission", why=BY_THE_CODE),
    Stays(model="auth.Group", why="people may create them; this site creates none"),
    Stays(model="contenttypes.ContentType", why=BY_THE_CODE),
]
