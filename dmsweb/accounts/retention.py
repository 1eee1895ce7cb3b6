"""The retention of rows about people, and of Django's and django-allauth's own tables."""

from capabilities.config.numbers import NUMBERS
from capabilities.retention import CascadeRule, KeepForeverRule, MaxAgeRule, RetentionRule
from capabilities.rules.times import DAY_S

BY_THE_CODE = "migrations create them from the code"
RULES: list[RetentionRule] = [
    KeepForeverRule(model="accounts.User", why="one for each person"),
    MaxAgeRule(
        model="accounts.LoginLink",
        why="deleted a day after it has expired",
        moment="expires_at",
        kept_s=DAY_S,
    ),
    MaxAgeRule(
        model="accounts.DeviceLogin", why="deleted when it has expired", moment="expires_at", kept_s=0.0
    ),
    MaxAgeRule(
        model="accounts.PersonInvitation",
        why="kept for this long after it expires",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    CascadeRule(model="account.EmailAddress", why="one or two for each person", parent="accounts.User"),
    CascadeRule(
        model="account.EmailConfirmation", why="deleted with its address", parent="account.EmailAddress"
    ),
    CascadeRule(model="mfa.Authenticator", why="second factors of a person", parent="accounts.User"),
    CascadeRule(
        model="socialaccount.SocialAccount", why="one for each identity provider", parent="accounts.User"
    ),
    CascadeRule(
        model="socialaccount.SocialToken", why="none are stored", parent="socialaccount.SocialAccount"
    ),
    KeepForeverRule(model="socialaccount.SocialApp", why="identity providers come from the settings"),
    MaxAgeRule(
        model="usersessions.UserSession",
        why="kept for the maximum duration of a login",
        moment="created_at",
        kept_s=NUMBERS.login_kept_s,
    ),
    MaxAgeRule(
        model="accounts.ApiToken",
        why="kept for this long after it expires",
        moment="expiry",
        kept_s=NUMBERS.expired_kept_s,
    ),
    MaxAgeRule(model="sessions.Session", why="deleted when it has expired", moment="expire_date", kept_s=0.0),
    MaxAgeRule(
        model="admin.LogEntry",
        why="the log of changes in the admin panel",
        moment="action_time",
        kept_s=NUMBERS.audit_kept_s,
    ),
    KeepForeverRule(model="capabilities.Role", why="people create them; the code creates the built-in ones"),
    CascadeRule(model="capabilities.RoleHolding", why="one for each person", parent="capabilities.Identity"),
    KeepForeverRule(model="capabilities.Organisation", why="people create and remove them"),
    CascadeRule(
        model="capabilities.JoinRequest",
        why="at most one for each person and organisation, until somebody answers it",
        parent="capabilities.Organisation",
    ),
    CascadeRule(
        model="capabilities.Membership",
        why="people create and remove them",
        parent="capabilities.Organisation",
    ),
    CascadeRule(
        model="capabilities.Team", why="people create and remove them", parent="capabilities.Organisation"
    ),
    CascadeRule(
        model="capabilities.TeamMembership", why="people create and remove them", parent="capabilities.Team"
    ),
    KeepForeverRule(model="auth.Permission", why=BY_THE_CODE),
    KeepForeverRule(model="auth.Group", why="people may create them; this site creates none"),
    KeepForeverRule(model="contenttypes.ContentType", why=BY_THE_CODE),
]
