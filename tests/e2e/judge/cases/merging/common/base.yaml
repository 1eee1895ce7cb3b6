services:
  base:
    image: dms.local/base:1
    user: "1000"
    env_file: base.env
    tmpfs: /first
    ulimits: {nofile: {soft: 300, hard: 400}}
    command: [sh, -c, 'id -u; ulimit -Hn; echo "$$BASE"']
