x-probe: &probe
  image: dms.local/base:1
  network_mode: none
  command:
    - sh
    - -c
    - |
      grep -E '^(CapEff|CapBnd|NoNewPrivs|Seccomp):' /proc/self/status
      chroot / true 2>/dev/null; echo chroot $$?
      ping -c 1 -W 1 127.0.0.1 >/dev/null 2>&1; echo ping $$?
      mknod /null c 1 3 2>/dev/null; echo mknod $$?

services:
  plain: *probe
  added:
    <<: *probe
    cap_add: [NET_ADMIN, CAP_SYS_NICE]
  dropped:
    <<: *probe
    cap_drop: [NET_RAW]
  only-one:
    <<: *probe
    cap_drop: [ALL]
    cap_add: [SYS_CHROOT]
  no-new:
    <<: *probe
    security_opt: ["no-new-privileges:true"]
  unfiltered:
    <<: *probe
    security_opt: ["seccomp:unconfined"]
