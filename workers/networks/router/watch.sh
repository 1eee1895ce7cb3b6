# The first process of a router, for busybox's shell. It loads the settings that the node sends (rules/settings.py),
# keeps WireGuard and the name servers running, and probes and dials the peers. It prints its state when that changes.
# Everything lies in memory, so the key never reaches the engine's disk.

MISSES_MAX=3      # A link is down after this many lost pings in a row.
EAGER_DIALS=30    # Later dials come at the calm pace.
EAGER_S=0.2 CALM_S=2
BUSY_BYTES=4096   # A link that brings this much between two pings is only busy.
SHAKEN_S=3        # A handshake as young as this gets time to carry a ping.
SESSION_S=180     # WireGuard gives up a session of this age.
MEASURE_S=60
TRIAL_S=5 TRIAL_DOUBLINGS=9

cd /var/run || exit
/bin/busybox mkdir -p bin links loaded now
/bin/busybox --install -s /var/run/bin
export PATH=/bin:/var/run/bin

# Debian's busybox prefers its own `ip`, which knows too little.
iproute() { /bin/ip "$@"; }
failed() { echo "failed $digest $(head -c 300 fault | tr '\n' ' ')"; }
changed() { ! cmp -s "now/$1" "loaded/$1"; }
# Prints the lines that only the first file has.
only_in() { awk -v other="$2" 'BEGIN { while ((getline line <other) > 0) has[line] } !($0 in has)' "$1"; }
interface() { iproute -o -4 address show | awk -v own="$1" '$2 != "wg0" && index($4, own "/") == 1 { print $2 }'; }

tunnel_start() {
    rm -f links/* loaded/* wireguard/*
    touch loaded/routes
    iproute link add wg0 type wireguard 2>/dev/null && return
    wireguard-go wg0 >started 2>&1 3>&- || { tail -n 1 started >&2; return 1; }
}

load_tunnel() {
    read -r port mtu gateway group <now/tunnel
    outside=$(iproute -o route get "$gateway" | sed 's/.* dev \([^ ]*\).*/\1/')
    iproute link set dev "$outside" group "$group" || return
    wg set wg0 private-key now/key listen-port "$port" && iproute link set wg0 mtu "$mtu" up
}

load_tables() {
    sed 's/^/rule delete /' now/tables | iproute -force -batch - 2>/dev/null
    sed 's/^/rule add /' now/tables | iproute -batch -
}

load_bridges() {
    while read -r address _ group hardware _; do
        name=$(interface "$address")
        iproute link set dev "$name" group "$group" address "$hardware" || return
        # Without this the first packet to another machine waits for up to 0.8 s.
        iproute ntable change name arp_cache dev "$name" proxy_delay 0 2>/dev/null
    done <now/bridges
    return 0
}

load_rules() { nft -f now/rules; }

load_routes() {
    only_in loaded/routes now/routes | grep -v unreachable | sed 's/ / delete /' | iproute -force -batch - 2>/dev/null
    sed 's/ / replace /' now/routes | iproute -batch -
}

load_announced() {
    news=$(only_in now/announced loaded/announced)
    # The outer shell ends at once, so that no `wait` waits for this.
    [ -z "$news" ] || (echo "$news" | while read -r own address _; do
        arping -q -A -c 1 -w 1 -I "$(interface "$own")" -s "$address" "$address"
    done >/dev/null 2>&1 &)
}

load_peers() {
    for key in $(wg show wg0 peers); do
        grep -qF " $key " now/peers || wg set wg0 peer "$key" remove || return
    done
    for file in links/*; do grep -q "^${file#links/} " now/peers || rm -f "$file"; done
    only_in now/peers loaded/peers >news
    while read -r tag key _ ranges _; do
        wg set wg0 peer "$key" allowed-ips "$ranges" || return
        # New endpoints are dialled from the first one.
        [ ! -f "links/$tag" ] || sed -i 's/^[0-9]*/0/' "links/$tag"
    done <news
}

# Starts the name servers that do not run. The others get the signal $1.
names_serve() {
    while read -r port resolv_conf; do
        read -r pid 2>/dev/null <"dns.$port" && read -r name 2>/dev/null <"/proc/$pid/comm" &&
            [ "$name" = dnsmasq ] && kill "-$1" "$pid" && continue
        dnsmasq --conf-file=/dev/null --port="$port" --pid-file="/var/run/dns.$port" --user=nobody --group=nogroup \
            --no-hosts --addn-hosts="/var/run/now/hosts.$port" --servers-file=/var/run/now/servers \
            --no-resolv $(awk '$1 == "nameserver" && $2 !~ /:/ { print "--server=" $2 }' "$resolv_conf") \
            --cache-size=0 --local-ttl=1 </dev/null 3>&- || return
    done <now/views
}

load() {
    [ -d /sys/class/net/wg0 ] || tunnel_start || return
    for part in tunnel tables bridges rules routes announced peers; do
        changed "$part" || continue
        "load_$part" && cp "now/$part" "loaded/$part" || return
    done
    for file in dns.*; do
        [ ! -f "$file" ] || grep -q "^${file#dns.} " now/views || { kill "$(cat "$file")"; rm -f "$file"; }
    done
    names_serve HUP
}

# Sets `endpoint`, `shaken` and `received` from lines of `wg show wg0 dump`.
figures() { set -- $(grep -F "$key"); endpoint=$3 shaken=${5:-0} received=${6:-0}; }
figures_now() { figures <<END
$(wg show wg0 dump)
END
}

# Begins a session at the endpoint with the number $1 among the other arguments. WireGuard repeats a handshake only
# after 5 s, and trusts a dead session for 15 s. A new peer does neither. It also has no session keys, so an endpoint
# that another site has named gets nothing but handshakes.
dial() {
    shift $((1 + $1 % ($# - 1)))
    wg set wg0 peer "$key" remove && wg set wg0 peer "$key" allowed-ips "$ranges" endpoint "$1"
}

ask() { answer=$(ping -c 1 -W 1 "$address"); }

# Tries whether a relayed peer has a direct way by now. A failure costs a second, so trials become ever rarer.
try_direct() {
    trials=$((trials + 1)) measured=0
    due=$((now + (TRIAL_S << (trials < TRIAL_DOUBLINGS ? trials : TRIAL_DOUBLINGS))))
    dial "$trials" $direct
    ask || dial 0 "$relay"
}

# Pings one router, and dials it while it does not answer.
probe() {
    busy=$((received - before >= BUSY_BYTES)) doubted=$misses
    if [ "$misses" -ge $MISSES_MAX ]; then
        figures_now
        # The orchestrator names a relay only after the direct ways have failed, so it comes first.
        set -- ${relay#-} $direct
        [ $# = 0 ] || [ $((now - shaken)) -le $SHAKEN_S ] || dial "$dials" "$@"
        dials=$((dials + 1)) measured=0 took=- busy=0 trials=0 due=$((now + TRIAL_S))
    elif [ "$endpoint" = "$relay" ] && [ -n "$direct" ] && [ $((misses + busy)) = 0 ] && [ "$now" -ge "$due" ]; then
        try_direct
        doubted=1
    fi
    if ask; then
        # The first ping may have waited for a handshake.
        [ "$doubted" = 0 ] || { figures_now; ask; }
        dials=0 misses=0
        case $answer in *time=*)
            answer=${answer#*time=}
            [ $((now - measured)) -lt $MEASURE_S ] || took=${answer%% *} measured=$now
        esac
    elif [ $busy = 0 ]; then
        misses=$((misses + 1))
    fi
}

# Looks after one peer. Its file in links/ keeps the result.
attend() {
    dials=0 misses=$MISSES_MAX took=- before=0 measured=0 trials=0 due=0
    [ ! -f "links/$tag" ] || read -r dials misses took _ before measured trials due <"links/$tag"
    figures <dump
    if [ "$address" = - ]; then
        dials=$EAGER_DIALS misses=$((now - shaken < SESSION_S ? 0 : MISSES_MAX))
    else
        probe
    fi
    echo "$dials $misses $took ${endpoint:--} $received $measured $trials $due" >"links/$tag"
}

attend_all() {
    now=$(date +%s)
    while read -r tag key address ranges relay direct; do
        attend 2>/dev/null &
    done <now/peers
    wait
}

# Sets `state` and `pause` from the results.
sum_up() {
    state="links $digest"
    while read -r tag _; do
        read -r dials misses took endpoint _ <"links/$tag" || continue
        [ "$misses" -ge $MISSES_MAX ] || state="$state $tag,$endpoint,$took"
        [ "$misses" = 0 ] || [ "$dials" -ge $EAGER_DIALS ] || pause=$EAGER_S
    done <now/peers
}

trap exit TERM
digest=- said= complete= now=0
# The node connects the bridges only after the first line.
if ! nft 'table inet dms { chain forward { type filter hook forward priority 0; policy drop; }; }' 2>fault; then
    failed
    exit 1
fi
mkfifo bell
exec 3<>bell
while :; do
    state="links $digest" pause=$CALM_S same_peers=
    if mv next.tar taken.tar 2>/dev/null; then
        rm -f now/*
        tar -xf taken.tar -C now && rm taken.tar
        read -r digest <now/digest
        # New names must not wait for the ping of a dead peer.
        [ -z "$complete" ] || changed peers || same_peers=yes
        complete=
    fi
    if [ "$digest" != - ]; then
        [ -n "$complete" ] && wg show wg0 dump >dump 2>/dev/null && names_serve 0 2>/dev/null || complete=
        if [ -z "$complete" ] && { load 2>/dev/null || load 2>fault; }; then
            complete=yes
            wg show wg0 dump >dump
        fi
        if [ -z "$complete" ]; then
            state=$(failed)
        else
            [ -n "$same_peers" ] && [ $(($(date +%s) - now)) -le $((2 * CALM_S)) ] || attend_all
            sum_up
        fi
    fi
    [ "$state" = "$said" ] || echo "$state"
    said=$state
    read -r -t "$pause" _ <&3
done
