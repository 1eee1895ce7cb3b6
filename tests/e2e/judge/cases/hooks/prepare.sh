echo first "$(id -u)" "$(pwd)" "$A" "$B" "$(wget -qO- http://peer:8000/)" "$(grep -c /memory /proc/mounts)" > /v/before
chown -R 1000 /v
