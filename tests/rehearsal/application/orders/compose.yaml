# An ordinary Compose file with two services that have data: a database, and an application with uploads.
services:
  web:
    image: orders-web
    restart: always
    stop_signal: SIGQUIT
    ports: ["8084:80"]
    volumes: ["./nginx.conf:/app/nginx.conf:ro", "./numbers:/app/numbers:ro"]
    deploy:
      replicas: 2
  app:
    image: orders-app
    restart: always
    stop_grace_period: 30s
    ports: ["8085:80"]
    volumes: ["./release:/release:ro", "uploads:/uploads"]
    depends_on:
      db:
        condition: service_healthy
  db:
    image: orders-db
    restart: always
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready
      interval: 5s
      retries: 10
  writer:
    image: orders-web
    restart: always
    command: bash /writer.sh orders db
    environment:
      PGCONNECT_TIMEOUT: 90
    volumes: ["./writer.sh:/writer.sh:ro", "/srv/orders:/app"]
    depends_on:
      db:
        condition: service_healthy

volumes:
  data:
  uploads:
