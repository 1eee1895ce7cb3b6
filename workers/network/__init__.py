"""The networks of containers: addresses, names, load balancers, routers and the firewall."""
