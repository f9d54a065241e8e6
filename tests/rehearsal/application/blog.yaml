# A stack file for Swarm, which `overlayctl convert-stack` converts. Traefik has the settings of docs/how-to/proxy.md.
services:
  proxy:
    image: traefik:v3
    command:
      - --providers.swarm.exposedbydefault=false
      - --providers.providersthrottleduration=100ms
      - --serverstransport.forwardingtimeouts.dialtimeout=200ms
      - --entrypoints.web.address=:80
      # Like nginx, Traefik ends long connections only when it stops.
      - --entrypoints.web.transport.respondingtimeouts.idletimeout=24h
      - --entrypoints.web.transport.lifecycle.gracetimeout=2s
    ports: ["8081:80"]
    networks: [front]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      # Traefik's own image has it, too.
      - /usr/bin/busybox:/bin/wget:ro
    # Traefik accepts connections before it has its routes, and answers 404 meanwhile.
    healthcheck:
      test: [CMD, /bin/wget, -qO-, --header, "Host: www.example", "http://127.0.0.1/"]
      start_period: 1m
      start_interval: 500ms
      interval: 24h
    deploy:
      placement:
        constraints: [node.role == manager]
  web:
    image: blog-web
    command: nginx -c /app/nginx.conf
    stop_signal: SIGQUIT
    labels: [overlay.volumes=per-host]
    depends_on: [db]
    networks: [front, back]
    volumes: ["/root/blog:/app"]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.swarm.network=blog_front
        - traefik.http.routers.blog.rule=Host(`www.example`)
        - traefik.http.routers.blog.middlewares=blog-retry@swarm
        - traefik.http.middlewares.blog-retry.retry.attempts=30
        - traefik.http.middlewares.blog-retry.retry.initialinterval=20ms
        - traefik.http.middlewares.blog-retry.retry.status=502,504
        - traefik.http.services.blog.loadbalancer.server.port=80
  db:
    image: application
    command: bash /app/database.sh
    user: postgres
    stop_signal: SIGINT
    networks: [back]
    volumes: ["/root/blog:/app", "data:/var/lib/postgresql"]
  writer:
    image: application
    command: bash /app/writer.sh blog blog_db
    labels: [overlay.volumes=per-host]
    depends_on: [db]
    networks: [back]
    volumes: ["/root/blog:/app"]

networks:
  front:
    driver: overlay
  back:
    driver: overlay
    internal: true

volumes:
  data:
