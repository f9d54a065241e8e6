# An ordinary Compose file, which knows nothing of Overlay.
services:
  web:
    image: store-web
    restart: always
    stop_signal: SIGQUIT
    ports: ["8083:80"]
    volumes: ["./nginx.conf:/app/nginx.conf:ro", "./numbers:/app/numbers:ro"]
    depends_on: [db]
    deploy:
      replicas: 2
  db:
    image: application
    restart: always
    command: bash /database.sh
    user: postgres
    stop_signal: SIGINT
    volumes: ["./database.sh:/database.sh:ro", "data:/var/lib/postgresql"]
    healthcheck:
      test: pg_isready --host 127.0.0.1
      start_period: 2m
      start_interval: 1s
  writer:
    image: application
    restart: always
    command: bash /writer.sh store db
    volumes: ["./writer.sh:/writer.sh:ro", "/srv/store:/app"]
    depends_on:
      db:
        condition: service_healthy

volumes:
  data:
