"""The supervisor's parts for a site with several hosts: membership, elector and fence."""
