"""A small sweep of learning rates, for the test of comparisons and the picture in the README."""

RATES = ["0.1", "0.01", "0.001", "0.0001"]
# The rate 0.01 learns best. Each run waits after half of its steps.
TRAINING = """
log() { awk -v lr=$LR -v first=$1 -v last=$2 'BEGIN {
  miss = lr == 0.01 ? 0 : lr == 0.1 ? 0.6 : lr == 0.001 ? 1.2 : 2.4
  for (step = first; step <= last; step++) {
    loss = 0.2 + miss / 8 + 2 / (1 + step / (20 + 40 * miss))
    printf "%d,%.4f,%s\\n", step, loss + step * step % 97 / 1500, step % 50 ? "" : 1 / (1 + loss)
  } }' >>out/metrics.csv; }
mkdir -p out; echo step,train_loss,val_accuracy >out/metrics.csv
log 1 500; echo halfway; until [ -e /tmp/finish ]; do sleep 0.2; done
log 501 1000; echo "weights for $LR" >out/model.pt
"""
