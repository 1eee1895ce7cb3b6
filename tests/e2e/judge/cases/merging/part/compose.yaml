services:
  included:
    image: dms.local/base:1
    environment: {WHO: included, WHERE: "${PLACE}"}
    command: [sh, -c, 'echo "$$WHO $$WHERE"']
