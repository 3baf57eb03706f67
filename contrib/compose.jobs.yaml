# Lets the nodes of compose.yaml run MapReduce jobs, also in Python. See docs/deployment.md.
x-node: &node
  image: ${QUORATE_IMAGE:-quorate:0.9.0-python}
  entrypoint:
    - sh
    - -c
    - >-
      printf '[mapreduce]\nenabled = true\n' | cat /etc/quorate/cluster.toml - >/tmp/cluster.toml &&
      exec quorate node --config /tmp/cluster.toml
  # Workers read the input under the path that it has on the host.
  volumes:
    - type: bind
      source: ${QUORATE_INPUT:?set it to the absolute path of the directory with the input}
      target: ${QUORATE_INPUT}
      read_only: true

services:
  quorate-1:
    <<: *node
    build:
      args: {PACKAGES: python3}
  quorate-2: *node
  quorate-3: *node
