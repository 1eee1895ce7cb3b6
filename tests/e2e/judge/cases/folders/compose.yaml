x-once: &once {image: "dms.local/base:1", entrypoint: [sh, -c], network_mode: none}
x-after: &after {writer: {condition: service_completed_successfully}}
services:
  writer:
    <<: *once
    volumes: ["./notes:/notes", "./media/incoming:/incoming", "./media/new:/new"]
    command: ["touch /notes/second /notes/drafts/list /incoming/film /new/song"]
  reader:
    <<: *once
    depends_on: *after
    volumes: ["./notes/:/notes:ro", "./notes/drafts:/drafts:ro", "./media:/media:ro"]
    command: ["find /notes /drafts /media | sort; for f in /notes /drafts /media/new; do touch $$f/x 2>&1; done; true"]
  owner:
    <<: *once
    user: "1000:1001"
    volumes: ["./home:/own", "./count:/count"]
    command: ["echo more >> /own/log; touch /own/new; stat -c '%n %a %u %g' /own /own/* /count; cat /own/log"]
  # The image has /var/tmp, which everybody may write.
  modules:
    <<: *once
    volumes: ["./app:/var", /var/tmp]
    command: ["find /var | sort; stat -c %a /var/tmp"]
  missing:
    <<: *once
    volumes: ["./missing:/var"]
    command: ["find /var"]
  nocopy:
    <<: *once
    volumes: ["empty:/var:nocopy"]
    command: ["find /var"]
  hidden:
    <<: *once
    read_only: true
    volumes: ["./vault:/var:ro", "./count:/count"]
    secrets: [token]
    command: ["find /var | sort; stat -c '%n %a %u %g' /var /var/key; cat /count /run/secrets/token"]
  rights:
    <<: *once
    volumes: ["./token:/token:ro"]
    configs:
      - text
      - {source: text, target: /etc/own/text, uid: "1000", gid: "7", mode: 0440}
      - {source: text, target: /decimal, mode: 256}
    secrets: [token]
    command: ["stat -c '%n %a %u %g' /token /text /etc/own/text /decimal /run/secrets/token; touch /token 2>&1; true"]
volumes: {empty: {}}
configs: {text: {content: hello}}
secrets: {token: {file: ./token}}
