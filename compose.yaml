# Three nodes as one gateway with firewall and NAT, between a client and a server.
#
#   docker compose up                  starts all, and prints a link to the dashboard
#   docker compose kill n1             the client's downloads go on
#   docker compose run --rm login      prints another link
#   docker compose down --volumes      removes all, with the key and the state
#
# docs/containers.md explains this file.
name: nearstate

x-program: &program
  image: nearstate:latest
  pull_policy: never
  read_only: true
  cap_drop: [ALL]

x-node: &node
  <<: *program
  cap_add: [NET_RAW]
  restart: unless-stopped
  configs:
    - { source: node, target: /etc/nearstate/node.toml }
  depends_on:
    key: { condition: service_completed_successfully }
  healthcheck:
    test: [CMD, nearstate, ready]
    interval: 2s
    start_period: 60s

x-host: &host
  image: busybox:stable
  init: true
  cap_drop: [ALL]
  cap_add: [NET_ADMIN]
  entrypoint: [sh, -ec]

services:
  # Creates the cluster's key at the first start.
  key:
    <<: *program
    build: .
    command: [key, --if-missing, /var/lib/nearstate/cluster.key]
    network_mode: none
    volumes: ["key:/var/lib/nearstate"]

  # The aliases exist only in the network `cluster`, so they never lead to another address of a node.
  n1:
    <<: *node
    hostname: n1
    networks: { cluster: { aliases: [n1.cluster] }, inside: {}, outside: {} }
    ports: ["127.0.0.1:8443:8443"]
    volumes: ["key:/run/key:ro", "n1:/var/lib/nearstate"]
  n2:
    <<: *node
    hostname: n2
    networks: { cluster: { aliases: [n2.cluster] }, inside: {}, outside: {} }
    ports: ["127.0.0.1:8444:8443"]
    volumes: ["key:/run/key:ro", "n2:/var/lib/nearstate"]
  n3:
    <<: *node
    hostname: n3
    networks: { cluster: { aliases: [n3.cluster] }, inside: {}, outside: {} }
    ports: ["127.0.0.1:8445:8443"]
    volumes: ["key:/run/key:ro", "n3:/var/lib/nearstate"]

  # Prints a link that opens the dashboard once.
  login:
    <<: *program
    command: [login, --url, "https://localhost:8443"]
    environment:
      NEARSTATE_NODE: n1.cluster:7001,n2.cluster:7001,n3.cluster:7001
      NEARSTATE_KEY_FILE: /run/key/cluster.key
    depends_on:
      n1: { condition: service_healthy }
      n2: { condition: service_healthy }
      n3: { condition: service_healthy }
    networks: [cluster]
    volumes: ["key:/run/key:ro"]

  # A web server that tells each client the address from which its request came.
  server:
    <<: *host
    networks: { outside: { ipv4_address: 192.0.2.80 } }
    command:
      - |
        ip address add 203.0.113.80/32 dev eth0
        ip route add 198.51.100.0/28 via 192.0.2.2
        mkdir -p /www/cgi-bin
        printf '#!/bin/sh\necho\necho "the server sees $$REMOTE_ADDR:$$REMOTE_PORT"\n' >/www/cgi-bin/me
        chmod +x /www/cgi-bin/me
        head -c 200000 /dev/urandom >/www/file
        exec httpd -f -p 203.0.113.80:80 -h /www

  # Downloads through the gateway, and tries a port that the firewall denies.
  client:
    <<: *host
    networks: [inside]
    command:
      - |
        ip route replace default via 10.38.0.1
        while true; do
          timeout 1 wget -qO - http://203.0.113.80/cgi-bin/me 2>/dev/null || { sleep 0.2; continue; }
          timeout 1 nc 203.0.113.80 23 &
          for _ in 1 2 3 4 5; do timeout 2 wget -qO /dev/null http://203.0.113.80/file || true; sleep 1; done
        done

configs:
  node: { file: packaging/compose/node.toml }

# Docker's own addresses stay away from the gateway's. The networks are not `internal`, because
# Docker's firewall would then drop the packets to and from other subnets.
networks:
  cluster:
    ipam:
      config: [{ subnet: 10.38.1.0/24 }]
  inside:
    driver_opts: { com.docker.network.bridge.enable_ip_masquerade: "false" }
    ipam:
      config: [{ subnet: 10.38.0.0/24, ip_range: 10.38.0.128/25, gateway: 10.38.0.254 }]
  outside:
    driver_opts: { com.docker.network.bridge.enable_ip_masquerade: "false" }
    ipam:
      config: [{ subnet: 192.0.2.0/24, ip_range: 192.0.2.128/25, gateway: 192.0.2.254 }]

volumes: { key: {}, n1: {}, n2: {}, n3: {} }
