"""The settings of the open network and of bids, a part of `capabilities.config.numbers`."""

from dataclasses import dataclass


# This class has no __init__, because `Numbers` has one for all fields, and generating one takes as long as loading a
# module.
@dataclass(init=False, frozen=True, eq=False, repr=False)
class NetworkNumbers:
    """The settings of the open network. `capabilities.config.numbers.Numbers` inherits them."""

    # Gossip that this site passes on. A bucket counts the messages of a neighbour on a topic, or those of an author.
    gossip_burst: int = 200
    gossip_per_s: float = 50.0
    gossip_author_burst: int = 20
    gossip_author_per_s: float = 2.0
    gossip_buckets_max: int = 20_000
    gossip_seen_max: int = 65_536
    gossip_seen_s: float = 600.0
    gossip_revocation_burst: int = 20  # messages with revocations from one neighbour
    gossip_revocation_per_s: float = 4.0
    gossip_revocations_max: int = 100  # in one message
    gossip_revocations_kept: int = 16_384  # verified ones, which are not verified again
    # Before a site publishes another site's revocation, it waits a random time up to this one. So one of many does it.
    gossip_revocations_pause_s: float = 3.0
    gossip_revocations_heard_s: float = 600.0  # for so long a site does not publish what it has heard

    # Stored revocations from other sites: for each known issuer, and from each site for all unknown issuers.
    revocations_of_issuer_max: int = 10_000
    revocations_of_others_max: int = 2_000
    # Delegations of others that came with messages, which checks count: for each sender.
    shown_tokens_max: int = 32

    # Scores of peers, with the original's thresholds. node/p2p/scores.py has the value of each kind of behavior.
    score_gossip: float = -500.0
    score_publish: float = -1_000.0
    score_graylist: float = -2_500.0
    score_decay_s: float = 3_600.0  # until a hundredth of a score is left
    score_save_s: float = 10.0  # between two writes; a ban is written at once
    score_kept_s: float = 6 * 3_600.0
    score_topics_max: float = 10.0
    score_peers_max: int = 20_000
    ban_s: float = 600.0  # the first ban; each further one is twice as long
    ban_max_s: float = 86_400.0

    # Bids in waves: the number of bids that the first wave should bring, as a multiple of `bids_wanted`, and how much
    # larger each next wave may be.
    sample_first_factor: float = 1.5
    sample_growth: float = 1.6
    sample_growth_max: float = 4.0
    sample_wave_s: float = 0.6

    # The libp2p network, with the original's limits for connections and streams.
    p2p_port: int = 9000
    p2p_start_s: float = 20.0  # for the network worker, when a message is the first to need libp2p
    p2p_dial_timeout_s: float = 5.0
    p2p_redial_s: float = 1.0  # between two checks for peers to dial
    p2p_redial_backoff_s: float = 1.0
    p2p_redial_backoff_max_s: float = 10.0
    p2p_redials_at_first: int = 4  # doubled every second while this host keeps up, and halved if it does not
    p2p_redials_at_once: int = 32  # a silent peer takes one of these places for `p2p_dial_timeout_s`
    p2p_wanted_max: int = 100  # known sites that are kept connected
    p2p_wanted_look_s: float = 5.0  # between two updates of this choice
    p2p_neighbours: int = 20  # the nearest hosts in the DHT, which are kept connected, too
    p2p_lookup_s: float = 60.0  # between two searches for them
    p2p_greetings_at_once: int = 8  # hellos to newly connected peers, each in a thread
    p2p_ping_s: float = 10.0
    p2p_ping_timeout_s: float = 5.0
    p2p_ping_kept_s: float = 60.0  # an unused ping stream is closed after so long
    p2p_ping_tries: int = 2  # unanswered pings in a row before the connection is closed
    p2p_connections_high: int = 400
    p2p_connections_max: int = 1_024
    p2p_connections_in_max: int = 512  # incoming ones; the rest is for peers that this site dials
    p2p_connections_of_peer: int = 8
    # Many sites may share one address. Addresses of this machine and of private networks have no such limit.
    p2p_connections_of_address: int = 128
    p2p_connections_opening_max: int = 256  # incoming ones whose peer is not known yet
    p2p_files_beside: int = 256  # open files of the network worker that are not connections
    p2p_streams_max: int = 16_384
    # Streams that peers opened, in all and for each peer. The rest is for requests of this site. The limit of a peer is
    # large enough for its messages and gossip.
    p2p_streams_in_max: int = 12_288
    p2p_streams_of_peer: int = 128
    p2p_stream_window_bytes: int = 1_048_576
    p2p_memory_max_mib: int = 1_024
    p2p_unread_max_bytes: int = 16_777_216  # of one connection; a peer that sends more is disconnected
    p2p_message_max_bytes: int = 1_048_576
    p2p_message_timeout_s: float = 30.0  # for reading a message
    p2p_messages_of_peer_at_once: int = 64
    p2p_dht_streams_max: int = 64  # incoming ones; the peer with most of them loses one if they are full
    p2p_dht_question_max_bytes: int = 65_536
    # Memory for messages that are being read or answered: for known sites, and for all unknown ones together.
    p2p_held_max_bytes: int = 268_435_456
    p2p_held_of_strangers_max_bytes: int = 67_108_864
    p2p_messages_at_once: int = 32  # messages that are handled at the same time, each in a thread
    p2p_sends_at_once: int = 4_096
    p2p_publish_per_s: float = 200.0  # of one topic
    p2p_publish_burst: int = 20
    p2p_queue_max: int = 256  # messages that wait for a peer, or to be read; others are dropped
    p2p_publish_wait_s: float = 5.0
    p2p_gossip_max_bytes: int = 262_144
    p2p_gossip_large_bytes: int = 16_384  # neighbours are told that a message of this size is here already
    # Gossip that is read from one neighbour, in messages and control messages, valid or not. If it sends faster, the
    # rest waits and its score falls.
    p2p_gossip_read_per_s: float = 400.0
    p2p_gossip_read_burst: int = 1_000
    p2p_gossip_read_max_bytes: int = 1_048_576
    p2p_gossip_controls_max: int = 64  # control messages of each kind in one piece
    p2p_gossip_streams_of_peer: int = 8
    p2p_messages_of_peer_per_s: float = 200.0  # messages on streams; faster ones are not read yet
    p2p_messages_of_peer_burst: int = 400
    p2p_gossip_hello_s: float = 30.0
    # Hellos to everybody by all sites together in `p2p_gossip_hello_s`, and as many again because of new connections.
    p2p_gossip_hellos: int = 300
    p2p_gossip_hello_pause_s: float = 2.0  # between two hellos to everybody because of new connections
    # This site's answers to broadcasts, and about how many sites of a larger network answer a broadcast.
    p2p_gossip_replies_per_s: float = 10.0
    p2p_gossip_replies_burst: int = 40
    p2p_gossip_replies_of_all: int = 200
    p2p_tell_s: float = 1.0  # between two updates of the pages about peers
    p2p_addresses_look_s: float = 30.0  # between two checks for changed addresses of this machine
    location_look_s: float = 60.0
    location_observers: int = 3  # peers in different networks that must agree on this site's address
    p2p_lease_s: float = 15.0  # for the site's only libp2p host
    p2p_beat_s: float = 5.0
    p2p_restart_backoff_s: float = 1.0
    p2p_restart_backoff_max_s: float = 60.0
    p2p_stop_s: float = 3.0
    p2p_switch_s: float = 0.0005  # Python's switch interval in the network worker; the default is 0.005


@dataclass(init=False, frozen=True, eq=False, repr=False)
class BidNumbers(NetworkNumbers):
    """The settings of bids. `capabilities.config.numbers.Numbers` inherits them."""

    # Bids. The window closes early when all connected sites have answered, or when the bids allow a placement and no
    # further answer has come for `bid_quiet_s`.
    bid_window_s: float = 5.0
    bid_window_late_times: int = 6  # a round lasts so many times as long after one in which a site was late
    bid_quiet_s: float = 1.5
    bid_lifetime_s: float = 300.0
    bid_all_nodes_max: int = 16  # in a site with up to so many nodes, each answers every bid request
    bid_offers_enough: int = (
        2  # in a larger one, no further node is asked for one ensemble node after so many bids
    )
    bid_requests_at_once: int = 32  # sites that are asked at the same time
    bid_unreachable_s: float = 1.5  # timeout for a site that did not answer the last time
    rounds_at_once: int = 64
    # A bidding round that the network worker has not handled for so long continues with this site's own bids. A restart
    # of the worker takes less time.
    round_uncollected_s: float = 15.0
    rounds_unpaused: int = 3  # bidding rounds of a deployment without a pause, after refused commits
    rounds_ended_there_max: int = 3  # then a deployment whose jobs providers ended early fails
    round_pause_s: float = 5.0
    part_refused_s: float = 30.0  # a site that refuses a commit for its own bid is not asked for so long
    bid_unicast_max: int = 64  # if there are more sites, they are asked in waves by gossip
    bids_wanted: int = 5  # for each ensemble node, when sites are asked in waves
    bid_gossip_wait_s: float = 2.0  # after the last wave by gossip: sites that cannot bid do not answer
    match_time_s: float = 0.2  # for the choice among the bids, and again for the reasons if none fits
    edge_window_s: float = 3.0  # for measurements after the bids
    edge_ways_max: int = 128  # connections between sites that are measured in a bidding round
    edge_widths_max: int = 32  # those whose bandwidth is measured too, which takes over a second each
    edge_timeout_s: float = 5.0
    edge_probes: int = 3
    edge_width_s: float = 1.0  # duration of a bandwidth measurement
    widths_at_once: int = 16  # measurements by other sites that a web process answers at the same time
    bid_requests_kept_s: float = 3_600.0  # for received requests
    bid_requests_kept_of_site: int = 1_000
    # Size of a site's stored requests. Their bids take several times that.
    bid_requests_of_site_max_bytes: int = 8 * (1 << 20)
