#!/bin/bash
# Plays one story with the commands of the manual. It needs the sandbox of docs/first-gateway.md.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
test $$ = 1 || { echo "run it as the first process of a sandbox" >&2; exit 2; }
trap 'echo "failed in line $LINENO: $BASH_COMMAND" >&2; tail -n 15 n?/lib/*/*.log >&2' ERR
trap 'exit 1' TERM
set -E

# plug HOST SWITCH [ADDRESS]
plug() {
  ip link add "$1-$2" up master "$2" type veth peer name "$2" netns "$1"
  ip -n "$1" link set "$2" up
  test $# = 2 || ip -n "$1" address add "$3" dev "$2"
}

# on HOST COMMANDS: runs them with the host's own network and files.
on() {
  NEARSTATE_CONFIG=$PWD/$1/node.toml ip netns exec "$1" bash -ec \
    "mount --bind $1/lib /var/lib; mount --bind $1/shm /dev/shm; $2"
}

# fails WORDS HOST COMMAND: the command must fail with these words.
fails() {
  if on "$2" "$3" >said 2>&1 || ! grep "$1" said; then cat said; false; fi
}

# block PAGE NUMBER: prints a block of commands. Here all hosts share processors and memory.
block() {
  awk -v wanted="$2" '/^```/ { shown = /sh$/ && ++seen == wanted; next } shown' \
    "$here/../../../docs/$1.md" | sed 's/^nearstate init .*/& --shared-processors --flows 60000/'
}

network() {
  mount -t tmpfs tmpfs /run
  mkdir -m 700 /run/walk && cd /run/walk
  ulimit -n 16384
  for switch in eth0 eth1 eth2; do ip link add $switch up type bridge; done
  for host in client server old n1 n2 n3; do
    ip netns add $host && ip -n $host link set lo up && mkdir -p $host/lib $host/shm
  done
  for n in 1 2 3; do plug n$n eth0 172.16.0.$n/24 && plug n$n eth1 && plug n$n eth2; done
  plug old eth0 172.16.0.9/24
  plug client eth1 10.0.0.7/24
  plug server eth2 192.0.2.1/24
  ip -n client route add default via 10.0.0.1
  for host in client server; do read -r < <(on $host "exec python3 '$here/peers.py' serve"); done
}

# cluster COMMANDS: runs them on n1, and the printed command on the others.
cluster() {
  on n1 "$1" | tee init.log
  join=$(grep -o 'nearstate join .*' init.log)
  for host in n2 n3; do on $host "$join"; done
  on n1 'nearstate replicas 3'
}

# calls HOST ADDRESS PORT: prints the addresses of both ends, as the server sees them.
calls() { on "$1" "python3 '$here/peers.py' call $2 $3"; }

# Leaves an old gateway, a silent cluster, and this number of open connections.
before_take_over() {
  plug old eth1 10.0.0.1/24
  plug old eth2 192.0.2.2/24
  on old 'echo 1 >/proc/sys/net/ipv4/ip_forward; nft -f -' <<END
table inet gateway {
  chain forward {
    type filter hook forward priority 0; policy drop;
    ct state established,related accept
    iifname eth1 tcp dport != 25 accept comment "no mail"
    ct status dnat accept
  }
  chain in { type nat hook prerouting priority -100; iifname eth2 tcp dport 80 dnat ip to 10.0.0.7:7000; }
  chain out { type nat hook postrouting priority 100; oifname eth2 masquerade random; }
}
END
  # Otherwise Linux would pick up connections that the way back has not copied.
  on old 'echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose'
  on old "$(block take-over 1)"
  cluster "$(block take-over 2)"
  cp -p n1/cluster.key .
  mkfifo orders3 orders4 answers
  exec 3<>orders3 4<>orders4 5<>answers
  on client "python3 '$here/peers.py' hold 192.0.2.1 7000 $1" <&3 >&5 &
  on server "python3 '$here/peers.py' hold 192.0.2.2 80 20" <&4 >&5 &
  all_answer
}

all_answer() {
  for orders in 3 4; do
    echo >&$orders
    read -r -t 90 answer <&5
    echo "$answer"
    [[ $answer == "lost 0 "* ]]
  done
}

# call_in_vain PORT: leaves the cluster with a SYN that has no answer.
call_in_vain() {
  on server "nft 'table inet silent { chain in { type filter hook input priority 0; tcp dport $1 drop; }; }'"
  on client "timeout 1 bash -c '</dev/tcp/192.0.2.1/$1'" || test $? = 124
  on n1 "nearstate watch flows --once dport=$1" | grep opening
}

from_nftables() {
  before_take_over 10000
  on n1 'nearstate rule add wrong deny out tcp port 7000 position=1'
  fails 'would end' old "$(block take-over 4)"
  on n1 'nearstate config undo'
  on old "$(block take-over 3)"
  for step in 4 5 4; do
    test $step = 4 || call_in_vain 7009
    on old "$(block take-over $step)" | tee said
    test $step = 5 || grep -Eq '^([0-9]+) of \1 held' said
    test -z "$(on old 'conntrack -L -p tcp --dport 7009')"
    all_answer
  done
  ip link delete old-eth1
  all_answer
  kill -KILL "$(ip netns pids n1)"
  all_answer
}

killed() {
  before_take_over 1000
  for step in 'addresses to move' copying holding moving 'the nodes speak'; do
    # The second process keeps the pipe open until it has done its work.
    on old "echo \$\$; exec $(block take-over 4) 2>&1" | {
      read -r process
      grep -m 1 "$step"
      kill -KILL "$process"
      cat
    } | tee said || grep "$step" said
    is_held=$(on old 'nft list tables' | grep -c 'inet nearstate' || true)
    is_silent=$(on n1 'nearstate status' | grep -c -m 1 take-over || true)
    test "$is_held" != "$is_silent"
    all_answer
    test "$is_held" = 0 || on old "$(block take-over 5)"
  done
}

from_haproxy() {
  plug server eth1 10.0.0.21/24
  ip -n server address add 10.0.0.22/24 dev eth1
  cat >haproxy.cfg <<END
defaults
  mode tcp
listen db
  bind *:5432
    balance roundrobin
  tcp-request connection reject unless { src 10.0.0.7 }

  server one 10.0.0.21:7000
  server two 10.0.0.22:7000
END
  cluster "$(block import 1)"
  on n2 "$(block import 2)"
  seen() { for _ in {1..20}; do calls client 10.0.0.80 5432; done | sort -u | xargs; }
  test "$(seen)" = '10.0.0.81 10.0.0.21 10.0.0.81 10.0.0.22'
    plug old eth1 10.0.0.8/24
  fails refused old "python3 '$here/peers.py' call 10.0.0.80 5432"
  on n3 'nearstate backend drain one@db'
  test "$(seen)" = '10.0.0.81 10.0.0.22'
}

new_gateway() {
  local init='nearstate init nat --inside eth1=10.0.0.1/24 --outside eth2=192.0.2.2/24'
  on n1 'nearstate doctor'
  cluster "$init --gateway 192.0.2.1 --shared-processors --flows 1000"
  fails exists n1 "$init"
  fails exists n2 "$join"
  plug old eth1 && plug old eth2
  fails used old "$join"
  fails token old "${join% *} wrong"
  fails expired old "$(on n2 'nearstate invite --expires 1s; sleep 1' | grep -o 'nearstate join .*')"
  test ! -e old/cluster.key
  on n2 'nearstate doctor'
  on n2 'nearstate ready --to-stop --wait 60s'
  on n2 "$(block items 1; block items 1 | grep -v shop; block items 2)"
  on n3 'nearstate forward change web inside=10.0.0.7:7000 from=192.0.2.1'
  test "$(calls server 192.0.2.2 443)" = '192.0.2.1 10.0.0.7'
  test "$(calls client 192.0.2.1 7000)" = '192.0.2.2 192.0.2.1'
  on n3 'nearstate forward add low external=2000 inside=10.0.0.7:7000 from=none'
  calls server 192.0.2.2 2000
  kill -KILL "$(ip netns pids n1)"
  on n3 'nearstate forward add high external=8080 inside=10.0.0.7:7000 from=none'
  calls server 192.0.2.2 8080
  on n2 'nearstate forward change high external=9090 --confirm-within 5m'
  calls server 192.0.2.2 9090
  on n3 'nearstate config rollback'
  calls server 192.0.2.2 8080
}

# Becomes the systemd of n1. It knows only the unit, and changes nothing outside its namespaces.
boot() {
  for directory in /etc /usr/local/bin; do
    mkdir -p "upper$directory" "work$directory"
    mount -t overlay none -o "lowerdir=$directory,upperdir=upper$directory,workdir=work$directory" $directory
  done
  ln -sf "$(command -v nearstate)" /usr/local/bin/
  mount --bind units /etc/systemd/system
  mount --bind -o ro /proc/sys /proc/sys
  mount -t cgroup2 none /sys/fs/cgroup
  test ! -e /dev/console || mount --bind /dev/null /dev/console
  mount -t tmpfs none /run
  exec env -i container=other SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/none \
    /lib/systemd/systemd --unit multi-user.target --log-target null --default-standard-output null
}

# Starts n1, and leaves the number of its first process in `first`.
power_on() {
  export -f boot
  on n1 "echo 0 >$group/cgroup.procs; exec unshare -Cfimpu --mount-proc bash -ec boot" || true &
  until first=$(pgrep -x systemd) && nsenter -at "$first" systemctl is-system-running; do sleep 0.1; done
}

power_off() {
  kill -KILL "$first"
  wait $!
}

under_systemd() {
  mkdir units groups
  cp "$here/../../../packaging/nearstate.service" units
  for target in sysinit basic multi-user; do echo '[Unit]' >units/$target.target; done
  mount -t cgroup2 none groups
  group=$(mktemp -dp "groups$(sed -n 's/^0:://p' /proc/self/cgroup)")
  trap 'power_off; find "$group" -type d -delete' EXIT
  power_on
  nsenter -at "$first" nearstate init nat --inside eth1=10.0.0.1/24 --outside eth2=192.0.2.2/24 \
    --gateway 192.0.2.1 --shared-processors --flows 1000 | grep 'runs as nearstate.service'
  nsenter -at "$first" nearstate forward add web external=443 inside=10.0.0.7:7000
  power_off
  rm -rf n1/shm/*
  ip -n n1 link set eth1 down
  power_on
  test "$(calls server 192.0.2.2 443)" = '192.0.2.1 10.0.0.7'
}

network
"$1"
echo passed
