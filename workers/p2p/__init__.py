"""The site's libp2p host. It runs in a worker of the queue `network`, with the trio loop in one thread.

bootstep.py     the worker's bootstep: waits until the site needs the host, and for the home's lock
host_runner.py  takes the site's lock row, runs and restarts the loop
site.py         the site's side of the loop (rows, behaviors), called in threads
control.py      questions of the site's other processes to the loop
port.py         the port on which the host listens
rules.py        the settings of the host, and the frames of messages on a stream
loop/           the trio side: nothing in it touches the database
"""
