"""What is measured, each figure against a floor taken in the same run.

Times and rates depend on the machine, so their bar is a ratio to the floor, or they have no bar. Counts, sizes,
simulated time and the product's own deadlines have absolute bars. The bars of `wake` and `nomad-exec` allow a fixed
extra time, so a slower machine can miss them.

README.md has the figures for users, and each module's docstring has its others. They are from virtual machines with two
cores, whose speed varies by half. `array`, `backup`, `contend`, `curves`, `deploy-one`, `deploy-50`, `list`, `logs`,
`network`, `nomad`, `open`, `output`, `step`, `throughput`, `up`, `update`, `vm`, `wake`, `web` and `work` ran on an AMD
EPYC. The others mostly ran on a Xeon at 2.0 GHz, which takes two to three times as long.
"""
