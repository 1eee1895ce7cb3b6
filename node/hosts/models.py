"""Rows of a site with several hosts. A site with one has none."""

from __future__ import annotations

from django.db import models


class Host(models.Model):
    """A node that has the site's keys, and may lead."""

    node = models.OneToOneField("node.Node", on_delete=models.CASCADE, primary_key=True, related_name="host")
    url = models.CharField(max_length=500, help_text="The site answers there while this host leads.")
    address = models.CharField(max_length=255, help_text="The other machines reach this one there.")

    def __str__(self) -> str:
        return f"the host {self.node}"


class Leadership(models.Model):
    """The lease of the leader, in one row. `node.hosts.rules.lease` has its rules.

    held -> released (by its holder, whose processes have ended) -> held, in the next term
    held -> held by another host, in the next term, when the counter stands still

    The electors write it with plain SQL. It has no foreign key, so that no lock on the table of nodes delays them.
    """

    term = models.PositiveIntegerField(default=0, help_text="It grows each time that a host takes the lease.")
    counter = models.PositiveBigIntegerField(default=0, help_text="It grows with each renewal.")
    holder = models.CharField(max_length=128, help_text="The peer id of the leader's node.")
    released = models.BooleanField(default=False)
    successor = models.CharField(
        max_length=128, blank=True, help_text="The peer id of the host that is to lead."
    )
    url = models.CharField(max_length=500, blank=True, help_text="The leader's web address.")
    broker = models.CharField(max_length=300, blank=True, help_text="HOST:PORT of the leader's own Redis.")
    announced = models.CharField(
        max_length=128, help_text="The peer id of the leader of whom operators know."
    )
    since = models.DateTimeField(help_text="That host has led since then.")
    fingerprint = models.CharField(
        max_length=64, help_text="A hash of the secrets that all hosts must share."
    )

    def __str__(self) -> str:
        return f"term {self.term} of the leader"
