"""The credentials that were created with an API token. They end when it is revoked."""

from collections.abc import Collection
from datetime import datetime

from capabilities.models import Token
from capabilities.services import revoke_issued_tokens
from deployments.addresses.publishing import publish_address
from deployments.addresses.tokens import revoke_service_tokens
from deployments.hooks.services import remove_hook
from deployments.models import Access, Hook, ServiceToken, SubnetClient, WebAddress
from deployments.networks.client_services import disconnect_subnet_client
from deployments.networks.statements import DisconnectCause
from dmsweb.accounts.models import PersonInvitation
from node.models import Invitation
from node.notices.channels import remove_notice_channel
from node.notices.models import Channel


def revoke_dependent_credentials(keys: Collection[str], now: datetime) -> list[str]:
    """End the credentials, other than API tokens, that the tokens with these keys have created. Return their names."""
    ended: list[str] = []

    service_tokens = ServiceToken.objects.filter(made_with__in=keys, expires_at__gt=now)
    ended += [f"the service token {key}" for key in service_tokens.values_list("key", flat=True)]
    revoke_service_tokens(service_tokens)

    for hook in Hook.objects.filter(made_with__in=keys, deployment__delete_wanted=False):
        ended.append(f"the hook of {hook.deployment.name}")
        remove_hook(hook.deployment, by=hook.maker)

    for address in WebAddress.objects.filter(made_with__in=keys, access=Access.LINK):
        if address.deployment is not None:
            ended.append(f"the link to {address.name}")
            publish_address(address, address.deployment, Access.LOGIN, by=address.owner, link_ends_at=None)

    for client in SubnetClient.objects.filter(made_with__in=keys):
        ended.append(f"the connection of the computer {client}")
        disconnect_subnet_client(client, DisconnectCause.REVOKED)

    for channel in Channel.objects.filter(made_with__in=keys):
        ended.append(f"the notification channel {channel}")
        remove_notice_channel(channel)

    delegations = list(Token.objects.filter(made_with__in=keys, revoked_at=None, expires_at__gt=now))
    ended += [f"the delegation {token.pk}" for token in delegations]
    if delegations:
        revoke_issued_tokens(delegations)

    for_people = PersonInvitation.objects.filter(made_with__in=keys, used_at=None, expires_at__gt=now)
    for_sites = Invitation.objects.filter(made_with__in=keys, used_at=None, ended_at=None, expires_at__gt=now)
    ended += [f"the {invitation}" for invitation in for_people]
    ended += [f"the invitation link {invitation.pk} ({invitation})" for invitation in for_sites]
    for_people.delete()
    for_sites.update(ended_at=now)
    return ended
