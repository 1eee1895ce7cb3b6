"""The member `execution` of an allocation: what runs, and with which options. `model.Workload` declares it all."""
