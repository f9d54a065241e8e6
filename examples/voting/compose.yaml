# The voting application for Docker hosts. examples/README.md says how to deploy it.
name: voting

x-program: &program
  image: voting
  build: { context: ., dockerfile: Containerfile }
  restart: unless-stopped
  networks: [voting]

services:
  # Where people vote: start it on as many hosts as you like.
  vote:
    <<: *program
    command: frontend.py
    environment: { REDIS: redis }
    labels: { overlay.service: votes, overlay.publish: "8080:80" }
    healthcheck:
      test: python3 -c "import urllib.request as web; web.urlopen('http://localhost/ready')"
      interval: 2s

  redis:
    image: redis
    restart: unless-stopped
    networks: [voting]

  worker:
    <<: *program
    command: worker.py
    environment: { QUEUES: redis }

  db:
    image: postgres
    restart: unless-stopped
    environment: { POSTGRES_HOST_AUTH_METHOD: trust }
    networks: { voting: { aliases: [pg] } }

  result:
    <<: *program
    command: results.py
    labels: { overlay.service: results, overlay.publish: "8081:80" }

networks:
  voting: { external: true }
