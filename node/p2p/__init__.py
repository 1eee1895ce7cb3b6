"""The rules of libp2p's broadcast topics: what is passed on, and how peers are judged.

Nothing here knows a transport or a clock. So the libp2p host and the simulator (`bench.sim`) run the same code.

    buckets     token buckets
    admission   the verdict on a gossiped message, the cheapest checks first
    scores      how peers have behaved, in numbers and in words; bans that expire
"""
