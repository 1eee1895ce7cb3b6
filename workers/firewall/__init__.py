"""The firewall of a node: one table of nftables, which keeps guarded workloads from the machine and its networks.

The node changes no other rules, so traffic that another firewall blocks stays blocked. If the table fails to load twice
in a row, the worker kills the containers behind it (`watch`).

After its first guest, a node keeps one guarded network ready for the next. The table and its watchdog therefore remain
until the site stops, or longer if guests still run.
"""
