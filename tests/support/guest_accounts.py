"""Guest accounts, for tests that run for both kinds of guest."""

from datetime import timedelta

from django.utils import timezone

from dmsweb.accounts.guests import create_guest_account


def make_guest_account(name="lena", days=30):
    """Return the identity of a new guest account. Its `user` can log in."""
    return create_guest_account(name, timezone.now() + timedelta(days=days))
