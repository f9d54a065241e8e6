version: "3.9"

x-logging: &logging
  driver: json-file

services:
  proxy:
    image: traefik:v3.7
    command:
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=voting_frontend
      - --entrypoints.web.address=:80
    ports: ["80:80"]
    networks: [frontend]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    deploy:
      placement:
        constraints: [node.role == manager]

  redis:
    image: redis:7-alpine
    networks: [backend]
    logging: *logging
    deploy:
      endpoint_mode: dnsrr
      restart_policy: { condition: on-failure, max_attempts: 3 }

  db:
    image: postgres:16
    networks:
      backend: { aliases: [postgres] }
    environment: [POSTGRES_PASSWORD_FILE=/run/secrets/db-password]
    secrets: [db-password]
    volumes: ["db-data:/var/lib/postgresql/data"]
    deploy:
      placement:
        constraints: [node.role == manager, node.labels.disk == ssd]

  vote:
    image: voting/vote
    depends_on: [db, redis]
    ports:
      - 5000:80
      - "5001:81/udp"
      - "${ADMIN_PORT:-9000}:9000"
    networks: [frontend, backend]
    labels: [team=web]
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.vote.rule: Host(`vote.example.com`)
        traefik.http.services.vote.loadbalancer.server.port: 80
      update_config: { parallelism: 1, order: start-first }
      resources:
        limits: { cpus: "0.5", memory: 50M }

  metrics:
    image: prom/node-exporter
    hostname: "{{.Node.Hostname}}"
    ports:
      - { target: 9100, published: 9100, mode: host }
      - 9200
    networks: [frontend]
    deploy: { mode: global }

  cron:
    image: busybox
    ports: ["127.0.0.1:8081:80"]

networks:
  frontend:
    driver: overlay
    attachable: true
    driver_opts: { encrypted: "" }
    labels: { purpose: the public side }
  backend:
    driver: overlay
    internal: true
    ipam:
      config: [{ subnet: 10.9.0.0/24 }]

volumes:
  db-data:

secrets:
  db-password:
    external: true
