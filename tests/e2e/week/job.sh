# Counts steps in out/checkpoint until /tmp/finish exists. Like Lightning, it answers SIGTERM with exit code 0.
# It crashes in the middle of a checkpoint when /tmp/crash exists. The file `revision` stands for its code.
#
# The first line of a checkpoint has the step, the attempt that wrote it, why it did so, and a checksum of the rest.
set -eu
attempt=$(cat /proc/sys/kernel/random/uuid)
interrupted=
trap 'interrupted=yes' TERM

save() {
  step=$((step + 1))
  echo "saving $step"
  head -c "$CHECKPOINT_BYTES" /dev/urandom >/tmp/weights
  echo "$step $attempt $1 $(md5sum </tmp/weights)" >out/unfinished
  sleep 0.5
  [ ! -e /tmp/crash ] || exit 1
  cat /tmp/weights >>out/unfinished
  mv out/unfinished out/checkpoint
  echo "saved $step"
}

mkdir -p out
step=0 writer=nobody occasion=none state=intact
if [ -e out/checkpoint ]; then
  read -r step writer occasion checksum <out/checkpoint
  [ "$checksum" = "$(tail -c "$CHECKPOINT_BYTES" out/checkpoint | md5sum)" ] || state=damaged
fi
echo "$attempt found $step $writer $occasion $state $(cat revision)"

until [ -e /tmp/finish ]; do
  save periodic
  [ "$interrupted" ] || sleep 0.7
  if [ "$interrupted" ]; then
    save sigterm
    exit 0
  fi
done
save finished
