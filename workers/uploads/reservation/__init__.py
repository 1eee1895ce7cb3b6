"""Reserves disk and quota for uploads, so that together they neither end a workload nor fill a disk."""
