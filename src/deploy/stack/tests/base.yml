# Docker and Compose judge how this file is merged with override.yml.
services:
  web:
    image: nginx:1
    command: run a
    entrypoint: start
    user: www
    read_only: true
    stop_grace_period: 5s
    environment: { KEPT: a, EMPTIED: b, UNSET: c, CHANGED: d }
    cap_add: [NET_ADMIN]
    dns: 192.0.2.1
    extra_hosts: { a: 192.0.2.2 }
    sysctls: { net.core.somaxconn: 1 }
    ulimits: { nofile: { soft: 1, hard: 2 }, nproc: 3 }
    healthcheck: { test: check a, retries: 3, interval: 5s }
    logging: { driver: local, options: { max-size: 1m } }
    volumes: ["/a:/data:ro", "${MOUNT:-/b:/logs}", "/c:/cache"]
    networks: { front: { aliases: [a] }, back: { aliases: [b] } }
  db:
    image: postgres
    logging: { driver: local, options: { max-size: 1m } }
networks:
  front: { internal: true }
  back: { internal: true }
