# Three nodes for development, without TLS or users: `docker compose up`. See docs/deployment.md.
# For a second project beside the first, QUORATE_PORTS=0 lets Docker choose free ports.
x-config: &config ./contrib/compose.toml:/etc/quorate/cluster.toml:ro,z

x-node: &node
  image: ${QUORATE_IMAGE:-quorate:0.9.0}
  # No image is published, so one with this name in a registry is not ours.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Each node derives the limit of its store from this.
  mem_limit: 1g
  networks:
    default:
      aliases: [quorate]
  healthcheck:
    # The image has no curl.
    test:
      - CMD
      - bash
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/7201 && printf 'GET /health/ready HTTP/1.0\r\n\r\n' >&3 && grep -qx ok <&3
    interval: 2s
    timeout: 5s
    retries: 5
    start_period: 60s

services:
  quorate-1:
    <<: *node
    build: {context: ., dockerfile: contrib/Containerfile}
    environment: {QUORATE_NODE: "1"}
    ports:
      - "127.0.0.1:${QUORATE_PORTS:-7101}:7101"
      - "127.0.0.1:${QUORATE_PORTS:-7201}:7201"
      - "127.0.0.1:${QUORATE_PORTS:-2379}:2379"
    volumes: [data-1:/var/lib/quorate, *config]
  quorate-2:
    <<: *node
    environment: {QUORATE_NODE: "2"}
    ports:
      - "127.0.0.1:${QUORATE_PORTS:-7102}:7101"
      - "127.0.0.1:${QUORATE_PORTS:-7202}:7201"
      - "127.0.0.1:${QUORATE_PORTS:-22379}:2379"
    volumes: [data-2:/var/lib/quorate, *config]
  quorate-3:
    <<: *node
    environment: {QUORATE_NODE: "3"}
    ports:
      - "127.0.0.1:${QUORATE_PORTS:-7103}:7101"
      - "127.0.0.1:${QUORATE_PORTS:-7203}:7201"
      - "127.0.0.1:${QUORATE_PORTS:-32379}:2379"
    volumes: [data-3:/var/lib/quorate, *config]

volumes:
  data-1:
  data-2:
  data-3:
