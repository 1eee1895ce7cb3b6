"""Reserves disk and quota for uploads, so that together they neither end a workload nor fill a disk.

`deployments cp`, the Files tab, SFTP, `volumes sync` and volume copies reserve space before they write. A reservation
lasts a few seconds, and the node then measures again. The limits of this scheme:

* Programs inside the container reserve no space. That includes `rsync` and `tar` over SSH.
* In a volume with several writers, freed space becomes available only after the next measurement.
* A container that starts during an upload is charged for the rest of the current reservation, regardless of its limit.
* If the container engine runs on another machine, the space is measured only when the upload starts.
"""
