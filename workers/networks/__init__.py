"""The networks of containers: addresses, names, load balancers and routers."""
