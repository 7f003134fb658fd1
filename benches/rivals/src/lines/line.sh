# Adds a host behind a router of its own, which limits both directions with a queue of 50 ms.
# usage: line.sh NUMBER UPLINK_MBIT DOWNLINK_MBIT
set -eu
n=$1
host() { nsenter "--net=/run/netns/host$n" "$@"; }
router() { nsenter "--net=/run/netns/router$n" "$@"; }

ip netns add "host$n"
ip netns add "router$n"

ip link add name "line$n" type veth peer name wan netns "router$n"
ip address add "10.1.$n.1/24" dev "line$n"
ip link set "line$n" up
ip route add "10.0.$n.0/24" via "10.1.$n.2"

router ip -batch - <<END
link add name lan type veth peer name eth0 netns host$n
address add 10.1.$n.2/24 dev wan
address add 10.0.$n.1/24 dev lan
link set wan up
link set lan up
route add default via 10.1.$n.1
END
router sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
router tc qdisc add dev wan root tbf rate "$2mbit" burst 16k latency 50ms
router tc qdisc add dev lan root tbf rate "$3mbit" burst 16k latency 50ms

# Without segmentation offload, the limits apply to single packets.
host ip -batch - <<END
address add 10.0.$n.2/24 dev eth0
link set lo up
link set eth0 gso_max_segs 1 up
route add default via 10.0.$n.1
END
