"""Files inside allocations and volumes, as people see, copy and change them."""
