# Two web servers on two machines, of this site or of others that have joined it.
#
# `spread` puts no two nodes on the same machine: with only one that bids, nothing is placed and the reason says so.
# `weights` say what a bid's cost is made of: here a short way counts most, and what it costs not at all. An edge
# says how near the two must be. `./dms deployments plan` shows the choice beforehand,
# and `./dms deployments get bids two-sites` afterwards.
version: "V1"

metadata:
  name: two-sites

spread: true
weights:
  price: 0
  rtt: 4

allocations:
  first:
    type: service
    executor: docker
    resources: &small
      cpu:
        cores: 0.25
      ram:
        size: 64MiB
      disk:
        size: 64MiB
    execution:
      type: docker
      image: dms.local/base:1
      cmd: ["httpd", "-f", "-p", "8080", "-h", "/etc"]
  second:
    type: service
    executor: docker
    resources: *small
    execution:
      type: docker
      image: dms.local/base:1
      cmd: ["httpd", "-f", "-p", "8080", "-h", "/etc"]

nodes:
  one:
    allocations: [first]
    failure_recovery: redeploy
    ports:
      - public: 0
        private: 8080
        allocation: first
  two:
    allocations: [second]
    failure_recovery: redeploy
    ports:
      - public: 0
        private: 8080
        allocation: second

edges:
  - edges: [one, two]
    rtt: 200
