"""Fields get plain names, labels and help texts. Their columns keep the old names, so this runs no SQL."""

import capabilities.choice_field
import django.db.models.deletion
import django.utils.timezone
from django.conf import settings
from django.db import migrations, models

from capabilities.columns import AlterDescriptions


class Migration(migrations.Migration):

    dependencies = [
        ('capabilities', '0014_release_0_5'),
    ]

    operations = [
        migrations.SeparateDatabaseAndState(
            state_operations=[
                migrations.RenameField(
                    model_name='token',
                    old_name='former_of',
                    new_name='former_holding',
                ),
                migrations.AlterField(
                    model_name='token',
                    name='former_holding',
                    field=models.ForeignKey(blank=True, db_column='former_of_id', editable=False, help_text='The role assignment that used this token until a newer token took over.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='former_tokens', to='capabilities.roleholding', verbose_name='former role assignment'),
                ),
            ],
        ),
        AlterDescriptions(
            {
                'anchor': {
                    'brought_by': models.CharField(blank=True, default='', editable=False, help_text='For a revocation whose issuer this site did not know: the DID of the sender.', max_length=160, verbose_name='sent by'),
                    'context': models.CharField(default='dms', help_text="The name of the capability context to which the anchor belongs. The site's own context is dms.", max_length=64),
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the anchor was added.'),
                    'expires_at': models.DateTimeField(blank=True, help_text="When the anchor's token expires. Empty for an anchor without an expiry.", null=True),
                    'given_by': models.ForeignKey(blank=True, editable=False, help_text='The person who added the anchor. The anchor is removed when that person loses the rights concerned.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to='capabilities.identity', verbose_name='added by'),
                    'key': models.CharField(help_text='The DID of a root or ended anchor; for a token, ISSUER#SUBJECT#NONCE.', max_length=255),
                    'kind': models.CharField(choices=[('root', 'Root'), ('require', 'Require'), ('provide', 'Provide'), ('revoke', 'Revoke'), ('ended', 'Ended')], help_text='root: a fully trusted DID. require: a token whose subject is trusted. provide: a token that is shown to others. revoke: a revocation. ended: a DID that has lost all rights here.', max_length=8),
                    'token': models.JSONField(blank=True, help_text='The signed UCAN token. Empty for an anchor that only names a DID.', null=True),
                },
                'auditentry': {
                    'actor': models.CharField(db_index=True, help_text='The DID of the person, node or site that made the call.', max_length=160),
                    'at': models.DateTimeField(db_index=True, default=django.utils.timezone.now, editable=False, help_text='When the call was made.', verbose_name='time'),
                    'changes': models.JSONField(blank=True, default=list, help_text='The database rows that the call changed, with the values before and after. Secrets are left out.'),
                    'outcome': models.CharField(choices=[('allowed', 'Allowed'), ('refused', 'Refused'), ('failed', 'Failed')], help_text='Whether the call succeeded, was refused, or failed with an error.', max_length=8),
                    'path': models.CharField(db_index=True, help_text='The path of the behavior (operation) that was called, such as /dms/node/deployment/new.', max_length=255, verbose_name='behavior'),
                    'reason': models.TextField(blank=True, help_text='Why the call was refused or failed.'),
                    'remote_addr': models.CharField(blank=True, help_text='The network address of the caller, if known.', max_length=64, verbose_name='remote address'),
                    'request': models.JSONField(blank=True, default=dict, help_text='The parameters of the call, with secrets removed.'),
                    'seal': models.PositiveIntegerField(editable=False, help_text='The number of the audit seal that signs this entry. Empty until the next seal is written.', null=True),
                    'source': models.CharField(help_text='The interface through which the call came, such as web, rest, cli, admin or peer.', max_length=16),
                    'token_chain': models.JSONField(blank=True, default=list, help_text='The keys of the UCAN tokens that authorized the call.'),
                },
                'auditseal': {
                    'digest': models.CharField(help_text="The hash over this seal's entries and the previous seal.", max_length=64),
                    'entries': models.PositiveIntegerField(help_text='How many audit entries the seal covers.', verbose_name='number of entries'),
                    'last_at': models.DateTimeField(help_text='The time of the newest audit entry in the seal.', verbose_name='newest entry at'),
                    'leaves': models.BinaryField(help_text='The ID and the digest of each audit entry in the seal.', verbose_name='entry digests'),
                    'number': models.PositiveIntegerField(help_text='The position of the seal in the chain of seals.', primary_key=True, serialize=False),
                    'previous': models.CharField(blank=True, help_text='The digest of the previous seal. Empty for the first seal.', max_length=64, verbose_name='previous digest'),
                    'sealed_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the seal was signed.'),
                    'signature': models.CharField(help_text="The node's signature of the digest, in hexadecimal.", max_length=160),
                },
                'context': {
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the context was created.'),
                    'did': models.CharField(help_text='The DID of the key to which the context belongs.', max_length=160, verbose_name='DID'),
                    'key_name': models.CharField(help_text="The name of the context's key in the keystore.", max_length=64),
                    'name': models.CharField(help_text='The name by which commands refer to the capability context.', max_length=64, unique=True),
                },
                'identity': {
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When this site first stored the identity.'),
                    'did': models.CharField(help_text="The decentralized identifier (did:key) that is derived from the identity's public key.", max_length=160, unique=True, verbose_name='DID'),
                    'kind': models.CharField(choices=[('node', 'Node'), ('user', 'User'), ('peer', 'Peer')], help_text='Whether the identity belongs to a node, to a person or to another site.', max_length=8),
                    'sealed_key': models.BinaryField(blank=True, help_text="The private key, encrypted with the site's key. Empty if this site does not store the key.", null=True, verbose_name='encrypted private key'),
                    'user': models.OneToOneField(blank=True, help_text='The account that logs in as this identity. Empty for nodes and other sites.', null=True, on_delete=django.db.models.deletion.PROTECT, related_name='identity', to=settings.AUTH_USER_MODEL, verbose_name='account'),
                },
                'joinrequest': {
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the person asked to join.'),
                    'identity': models.ForeignKey(help_text='The person who asks to join.', on_delete=django.db.models.deletion.CASCADE, related_name='join_requests', to='capabilities.identity', verbose_name='person'),
                    'organisation': models.ForeignKey(help_text='The organisation that the person wants to join.', on_delete=django.db.models.deletion.CASCADE, related_name='join_requests', to='capabilities.organisation'),
                },
                'membership': {
                    'identity': models.ForeignKey(help_text='The person who is a member.', on_delete=django.db.models.deletion.CASCADE, related_name='memberships', to='capabilities.identity', verbose_name='person'),
                    'level': models.CharField(choices=[('owner', 'Owner'), ('admin', 'Admin'), ('member', 'Member')], default='member', help_text="The member's rank: an owner may change everything, and an admin the members and teams.", max_length=8),
                    'organisation': models.ForeignKey(help_text='The organisation to which the person belongs.', on_delete=django.db.models.deletion.CASCADE, related_name='memberships', to='capabilities.organisation'),
                    'since': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the person joined the organisation.'),
                },
                'organisation': {
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the organisation was created.'),
                    'name': models.CharField(help_text='The name of the organisation, unique on this site.', max_length=64, unique=True),
                    'open': models.BooleanField(default=False, help_text='Whether everybody on this site may ask to join the organisation.', verbose_name='open to requests'),
                },
                'role': {
                    'built_in': models.BooleanField(default=False, help_text='Whether the role ships with dmsweb. Each release keeps such roles up to date.'),
                    'capabilities': models.JSONField(default=list, help_text='The capability paths that the role grants, such as /dms/node/deployment.'),
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the role was created.'),
                    'name': models.CharField(help_text='The name by which people and commands refer to the role.', max_length=32, unique=True),
                    'title': models.CharField(blank=True, help_text='The purpose of the role, in one sentence.', max_length=200, verbose_name='description'),
                },
                'roleholding': {
                    'identity': models.OneToOneField(help_text='The person who has the role.', on_delete=django.db.models.deletion.CASCADE, related_name='holding', to='capabilities.identity', verbose_name='person'),
                    'role': models.ForeignKey(help_text='The role that the person has on this site.', on_delete=django.db.models.deletion.PROTECT, related_name='holdings', to='capabilities.role'),
                    'since': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the person got the role.'),
                    'token': models.OneToOneField(blank=True, help_text="The UCAN token that grants the role's capabilities. Empty for admins, or once the token is deleted.", null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='holding', to='capabilities.token'),
                },
                'team': {
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the team was created.'),
                    'name': models.CharField(help_text='The name of the team, unique within the organisation.', max_length=64),
                    'organisation': models.ForeignKey(help_text='The organisation to which the team belongs.', on_delete=django.db.models.deletion.CASCADE, related_name='teams', to='capabilities.organisation'),
                },
                'teammembership': {
                    'identity': models.ForeignKey(help_text='The person who is a member of the team.', on_delete=django.db.models.deletion.CASCADE, related_name='team_memberships', to='capabilities.identity', verbose_name='person'),
                    'role': models.ForeignKey(help_text="The role that limits what the member may do with the team's deployments.", on_delete=django.db.models.deletion.PROTECT, related_name='team_memberships', to='capabilities.role'),
                    'since': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the person joined the team.'),
                    'team': models.ForeignKey(help_text='The team to which the person belongs.', on_delete=django.db.models.deletion.CASCADE, related_name='memberships', to='capabilities.team'),
                },
                'token': {
                    'action': capabilities.choice_field.OpenChoiceField(choices=[('broadcast', 'broadcast'), ('delegate', 'delegate'), ('invoke', 'invoke'), ('revoke', 'revoke')], help_text='Whether the subject may invoke the capabilities, delegate them to others, or broadcast.', max_length=12),
                    'audience': models.CharField(blank=True, default='', editable=False, help_text='The DID of the only recipient that accepts the token. Empty: no such restriction.', max_length=160),
                    'capabilities': models.JSONField(default=list, help_text='The capability paths that the token grants, such as /dms/node/deployment. A path includes all paths below.'),
                    'context': models.CharField(blank=True, default='', editable=False, help_text='The capability context whose key signed the token for use on other sites. Empty for a token that is valid on this site without being presented.', max_length=64),
                    'created_at': models.DateTimeField(default=django.utils.timezone.now, editable=False, help_text='When the token was issued.'),
                    'document': models.JSONField(help_text='The complete signed token, as sent to other sites.', verbose_name='signed token'),
                    'expires_at': models.DateTimeField(db_index=True, help_text='When the token stops being valid.'),
                    'issuer': models.CharField(help_text='The DID of the key that signed the token.', max_length=160),
                    'nonce': models.CharField(help_text='A random value that distinguishes tokens with the same issuer and subject.', max_length=32),
                    'owner': models.ForeignKey(help_text='The identity of the subject, who received the token.', on_delete=django.db.models.deletion.CASCADE, related_name='tokens', to='capabilities.identity', verbose_name='holder'),
                    'parent': models.ForeignKey(blank=True, editable=False, help_text='The token from which this token was delegated, if this site issued that one, too.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='children', to='capabilities.token', verbose_name='parent token'),
                    'revoked_at': models.DateTimeField(blank=True, help_text='When the token was revoked. Empty if the token has not been revoked.', null=True),
                    'subject': models.CharField(db_index=True, help_text='The DID of the person, node or site to whom the token gives rights.', max_length=160),
                    'topics': models.JSONField(blank=True, default=list, help_text='The topics on which the subject may broadcast.'),
                    'warned_at': models.DateTimeField(blank=True, editable=False, help_text='When the site warned that the token expires soon. Empty before the warning.', null=True, verbose_name='expiry warning at'),
                },
            }
        ),
    ]
