services:
  web:
    image: nginx:2
    command: [run, b]
    entrypoint: []
    user: ""
    read_only: false
    stop_grace_period: 0s
    environment: [EMPTIED=, UNSET, CHANGED=e, NEW=f]
    cap_add: [NET_RAW]
    dns: [192.0.2.3]
    extra_hosts: ["b:192.0.2.4"]
    sysctls: [net.ipv4.ip_forward=1]
    ulimits: { nofile: 4 }
    healthcheck: { test: [CMD, b], retries: 1, interval: 0s }
    logging: { options: { max-file: "2" } }
    volumes: ["/d:/data", { type: bind, source: /e, target: /logs }]
    networks: { front: { aliases: [c] }, back: }
  db:
    logging: { driver: syslog }
  cache:
    image: redis
networks:
  front: { attachable: true }
