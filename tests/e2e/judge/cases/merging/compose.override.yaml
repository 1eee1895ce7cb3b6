services:
  test:
    image: dms.local/base:1
    environment: [CHANGED=last]
  dns:
    dns_search: [two.test, one.test]
    tmpfs: !override [/last]
