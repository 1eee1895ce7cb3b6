"""Rows of a site with several hosts. A site with one has none."""

from django.db import models


class Host(models.Model):
    """A node that has the site's keys, and so can take over as the leader that runs the site."""

    node = models.OneToOneField(
        "node.Node",
        on_delete=models.CASCADE,
        primary_key=True,
        related_name="host",
        help_text="The node that acts as a host.",
    )
    url = models.CharField(
        "URL", max_length=500, help_text="The URL at which the site answers while this host is the leader."
    )
    address = models.CharField(
        max_length=255, help_text="The address at which the site's other machines reach this host."
    )

    def __str__(self) -> str:
        return f"the host {self.node}"


class Leadership(models.Model):
    """The lease of the leader, in one row. `node.hosts.rules` has its rules.

    held -> released (by its holder, whose processes have ended) -> held, in the next term
    held -> held by another host, in the next term, when the counter stands still

    The electors write it with plain SQL. It has no foreign key, so that no lock on the table of nodes delays them.
    """

    term = models.PositiveIntegerField(
        default=0, help_text="A number that increases each time that a host becomes the leader."
    )
    counter = models.PositiveBigIntegerField(
        "renewal counter",
        default=0,
        help_text="A number that increases each time that the leader renews the lease.",
    )
    holder = models.CharField(
        "leader", max_length=128, help_text="The peer ID of the node that holds the lease."
    )
    released = models.BooleanField(
        default=False,
        help_text="Whether the leader has given up the lease, so that another host may take over at once.",
    )
    successor = models.CharField(
        max_length=128,
        blank=True,
        help_text="The peer ID of the host that was chosen as the next leader, if any.",
    )
    url = models.CharField("URL", max_length=500, blank=True, help_text="The web address of the leader.")
    broker = models.CharField(
        max_length=300, blank=True, help_text="The HOST:PORT of the leader's Redis server."
    )
    announced = models.CharField(
        "announced leader",
        max_length=128,
        help_text="The peer ID of the last leader about whom operators were notified.",
    )
    since = models.DateTimeField(help_text="When the announced leader took over.")
    fingerprint = models.CharField(
        max_length=64, help_text="A hash of the secrets that must be the same on all hosts."
    )

    def __str__(self) -> str:
        return f"term {self.term} of the leader"
