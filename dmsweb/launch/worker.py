"""The supervisor of a worker node: `python -m dmsweb.launch.worker --node NAME`. See `dmsweb.launch.supervisor`."""

import sys

from dmsweb.launch.supervisor import main

if __name__ == "__main__":
    sys.exit(main(joins=True))
