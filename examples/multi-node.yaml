# Two logical nodes with constraints: each node is placed as a whole on one machine.
#
# `location` says where a node may be, an edge how near two nodes must be (round trip in milliseconds,
# bandwidth in Kbit/s), `redundancy` how many standbys a node has on other machines, and with `subnet` the
# machine that deploys it joins the private network of the allocations.
version: "V1"

metadata:
  name: multi-node

escalation_strategy: redeploy

resources:
  small:
    cpu:
      cores: 0.5
    ram:
      size: 128MiB
    disk:
      size: 128MiB

allocations:
  front:
    type: service
    executor: docker
    resources: small
    execution:
      type: docker
      image: dms.local/base:1
      cmd: ["httpd", "-f", "-p", "8080", "-h", "/etc"]
  worker:
    type: service
    executor: docker
    resources: small
    execution:
      type: docker
      image: dms.local/base:1
      environment:
        - FRONT=http://front.internal:8080
      cmd: ["sh", "-c", "while true; do date; sleep 10; done"]

nodes:
  edge:
    allocations: [front]
    failure_recovery: redeploy
    ports:
      - public: 0
        private: 8080
        allocation: front
    location:
      accept:
        - continent: Europe
        - continent: North America
  core:
    allocations: [worker]
    redundancy: 1
    failure_recovery: restart

edges:
  - edges: [edge, core]
    rtt: 100
    bw: 10000

supervisor:
  strategy: OneForOne
  allocations: [front, worker]

subnet:
  join: true
