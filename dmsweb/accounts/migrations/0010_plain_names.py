"""Fields get plain labels and help texts. This runs no SQL."""

import django.db.models.deletion
from django.conf import settings
from django.db import migrations, models

from capabilities.columns import AlterDescriptions


class Migration(migrations.Migration):

    dependencies = [
        ('accounts', '0009_device_logins'),
    ]

    operations = [
        AlterDescriptions(
            {
                'apitoken': {
                    'capabilities': models.JSONField(blank=True, default=list, help_text='The capability paths to which the token is limited. Empty: everything that the owner may do.'),
                    'deployment': models.CharField(blank=True, help_text='The ID of the only deployment on which the token may act. Empty: no such limit.', max_length=64),
                    'made_with': models.CharField(blank=True, editable=False, help_text='The key of the API token with which this token was created, if any.', max_length=64, verbose_name='created with token'),
                    'name': models.CharField(blank=True, help_text='A name that reminds the owner what the token is for.', max_length=64),
                    'revoked_at': models.DateTimeField(blank=True, help_text='When the token was revoked. Empty if the token has not been revoked.', null=True),
                    'user': models.ForeignKey(help_text='The person on whose behalf the token acts.', on_delete=django.db.models.deletion.CASCADE, related_name='auth_token_set', to=settings.AUTH_USER_MODEL),
                },
                'devicelogin': {
                    'address': models.CharField(help_text='The IP address from which the login was requested.', max_length=64, verbose_name='IP address'),
                    'challenge': models.CharField(db_index=True, help_text='The SHA-256 hash of a secret with which the command line later collects the API token.', max_length=64),
                    'code': models.CharField(help_text='The short code that the command prints and the person confirms in the browser.', max_length=9, unique=True),
                    'expires_at': models.DateTimeField(help_text='When the login request is discarded.'),
                    'name': models.CharField(help_text='The name that the requesting computer has sent.', max_length=60, verbose_name='computer name'),
                    'sealed_token': models.BinaryField(help_text='The new API token, encrypted. Empty until a person has confirmed the code.', null=True, verbose_name='encrypted token'),
                },
                'loginlink': {
                    'created_at': models.DateTimeField(auto_now_add=True, help_text='When the link was created.'),
                    'digest': models.CharField(help_text='The SHA-256 hash of the secret in the link.', max_length=64, unique=True),
                    'expires_at': models.DateTimeField(help_text='When the link stops working.'),
                    'used_at': models.DateTimeField(blank=True, help_text='When somebody logged in with the link. Empty while the link is unused.', null=True),
                    'user': models.ForeignKey(help_text='The account that the link logs in to.', on_delete=django.db.models.deletion.CASCADE, related_name='login_links', to=settings.AUTH_USER_MODEL),
                },
                'personinvitation': {
                    'created_at': models.DateTimeField(auto_now_add=True, help_text='When the invitation was created.'),
                    'created_by': models.ForeignKey(help_text='The person who created the invitation.', null=True, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='capabilities.identity'),
                    'digest': models.CharField(help_text='The SHA-256 hash of the secret in the invitation link.', max_length=64, unique=True),
                    'expires_at': models.DateTimeField(help_text='When the invitation link stops working.'),
                    'name': models.CharField(blank=True, help_text='The user name that the sign-up form suggests.', max_length=150, verbose_name='suggested name'),
                    'role': models.ForeignKey(help_text='The role that the new account gets.', on_delete=django.db.models.deletion.CASCADE, related_name='+', to='capabilities.role'),
                    'team': models.ForeignKey(blank=True, help_text='The team that the new account joins, if any.', null=True, on_delete=django.db.models.deletion.CASCADE, related_name='+', to='capabilities.team'),
                    'used_at': models.DateTimeField(blank=True, help_text='When an account was created with the invitation. Empty while the invitation is unused.', null=True),
                    'used_by': models.ForeignKey(blank=True, help_text='The account that was created with the invitation.', null=True, on_delete=django.db.models.deletion.SET_NULL, related_name='+', to=settings.AUTH_USER_MODEL),
                },
                'user': {
                    'machine_user': models.CharField(blank=True, default='', help_text="The Unix user as which this person's containers run when they mount folders of a machine.", max_length=32),
                    'time_zone': models.CharField(blank=True, default='', help_text="The IANA time zone in which pages show times to this person. Empty: the browser's zone.", max_length=64),
                },
            }
        ),
    ]
