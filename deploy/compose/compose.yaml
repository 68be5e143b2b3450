# Three nodes on one machine, for trying it out: `docker compose up` or `podman-compose up`, after
# `deploy/image/build.sh`. They bootstrap their cluster automatically from the join key, which
# `deploy/compose/key.sh` writes once. Its name is in .env: docker-compose 1 knows no `name` here.
x-node: &node
  image: ${SBC_IMAGE:-sbc:0.3.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 90s
  restart: on-failure
  # /run/sbc is a volume of the image: a tmpfs would belong to root, as engines have no common option for its owner.
  ulimits: {nofile: {soft: 65536, hard: 65536}}
services:
  sbc-0:
    <<: *node
    hostname: sbc-0
    environment: {NODE_IP: 172.30.7.10}
    networks: {sip: {ipv4_address: 172.30.7.10}}
    volumes: ["./sbc.toml:/etc/sbc/sbc.toml:ro", "./join.key:/etc/sbc/join.key:ro", "data-0:/var/lib/sbc"]
  sbc-1:
    <<: *node
    hostname: sbc-1
    environment: {NODE_IP: 172.30.7.11}
    networks: {sip: {ipv4_address: 172.30.7.11}}
    volumes: ["./sbc.toml:/etc/sbc/sbc.toml:ro", "./join.key:/etc/sbc/join.key:ro", "data-1:/var/lib/sbc"]
  sbc-2:
    <<: *node
    hostname: sbc-2
    environment: {NODE_IP: 172.30.7.12}
    networks: {sip: {ipv4_address: 172.30.7.12}}
    volumes: ["./sbc.toml:/etc/sbc/sbc.toml:ro", "./join.key:/etc/sbc/join.key:ro", "data-2:/var/lib/sbc"]
networks:
  sip:
    ipam:
      config: [{subnet: 172.30.7.0/24}]
volumes:
  data-0:
  data-1:
  data-2:
