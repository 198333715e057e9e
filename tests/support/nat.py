"""1:1 NAT as at a cloud provider: a router takes over a host's link and address, and gives it a private one."""

# A provider's firewall, for the namespace of the switch between the hosts.
ONLY_SSH = """table bridge provider {
    chain between {
        type filter hook forward priority 0
        tcp sport 22 accept
        tcp dport 22 accept
        meta l4proto { tcp, udp } drop
    }
}"""


def one_to_one(public: str, private: str) -> str:
    """A script for `sh -e` on the host, whose `eth0` has `public` in a /24. `private` is in a /24 too.

    The router reaches only the public /24, and sends nothing back that the host sends to its own public address. It lives
    as long as the network namespace that the variable `router` names, which the caller creates."""
    gateway = f"{private.rpartition('.')[0]}.1"
    return f"""
ip link set eth0 netns "$router"
ip link add eth0 up type veth peer inside netns "$router"
nsenter --net="/run/netns/$router" sh -ec '
    ip address add {public}/24 dev eth0; ip link set eth0 up
    ip address add {gateway}/24 dev inside; ip link set inside up
    sysctl -qw net.ipv4.ip_forward=1
    nft -f -' <<END
table ip provider {{
    chain arriving {{ type nat hook prerouting priority dstnat; iifname eth0 dnat to {private}; }}
    chain leaving {{ type nat hook postrouting priority srcnat; oifname eth0 snat to {public}; }}
    chain spoofed {{ type filter hook prerouting priority raw; iifname inside ip saddr != {private} drop; }}
}}
END
ip address add {private}/24 dev eth0
ip route add default via {gateway}
"""
