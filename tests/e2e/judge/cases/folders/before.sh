# Git keeps neither owners nor these modes.
mkdir -p notes/drafts home app/src app/tmp media/incoming vault
echo first > notes/first
echo plan > notes/drafts/plan
echo old > home/log
echo main > app/src/main
echo beside > app/tmp/beside
echo cover > media/cover
echo inside > vault/key
echo token > token
echo 0 > count
chown -R 1000:1001 home
chmod 750 home
chown 5:6 token vault/key
chmod 600 token
chmod 640 vault/key
chmod 711 vault
