"""The certificates of the servers that the nodes of a site share."""

from django.db import models


class ServiceCertificate(models.Model):
    """The public certificate of the site's Redis or PostgreSQL.

    A machine gets it with its invitation. One that joined before the service had a certificate takes it from here.
    """

    service = models.CharField(
        max_length=16, primary_key=True, help_text="The server that has the certificate: broker or database."
    )
    pem = models.TextField("PEM", help_text="The certificate, as the file that a node stores.")

    def __str__(self) -> str:
        return f"the certificate of the {self.service}"
