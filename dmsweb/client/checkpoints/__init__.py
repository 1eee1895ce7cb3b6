"""Keeps a copy of the results of a job at a joined site, from which the job can continue at another one."""
