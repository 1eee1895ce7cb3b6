"""The pauses between two copies of a running job's results, whether a site or a client makes them."""

from typing import Final

# The line stays idle this many times as long as a round has used it.
IDLE_FACTOR: Final = 3
# After a round without a copy, the next one follows after this part of the interval.
RETRY_FRACTION: Final = 0.1
