"""The command `dms` of an installed package, also `python -m dmsweb`. A checkout has `./dms` instead."""

from dmsweb.cli.main import main

if __name__ == "__main__":
    main()
