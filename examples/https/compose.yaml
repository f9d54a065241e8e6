# A site with HTTPS that survives any one host. docs/tutorials/https.md explains it.
name: site
services:
  # Three proxies on three hosts. Each gets a certificate of its own, and keeps it in a volume of its host.
  https:
    image: caddy:2
    restart: always
    ports: ["443:443", "443:443/udp"]
    environment:
      SITE: ${SITE:?set SITE to the site's name in DNS}
      ACME_CA: ${ACME_CA:-https://acme-v02.api.letsencrypt.org/directory}
    volumes: ["./https.Caddyfile:/etc/caddy/Caddyfile:ro", "certificates:/data"]
    # A proxy that is replaced may need a new certificate, so its challenge must not wait until it is healthy.
    labels: {overlay.hold: "false"}
    # A proxy gets no clients before it has its certificate from this authority.
    healthcheck:
      test: for name in $$SITE; do ls /data/$$ACME_CA/certificates/*/$$name/$$name.crt || exit 1; done
      start_period: 5m
      start_interval: 1s
    depends_on: [http]
    deploy:
      replicas: 3
      placement: {max_replicas_per_node: 1}

  # Port 80 redirects to HTTPS, and brings each ACME challenge to the proxy that waits for it.
  http:
    image: caddy:2
    restart: always
    ports: ["80:80"]
    volumes: ["./http.Caddyfile:/etc/caddy/Caddyfile:ro"]
    deploy: {replicas: 2}

  # Your application.
  web:
    image: caddy:2
    restart: always
    command: ["caddy", "respond", "--listen", ":80", "Hello, {http.request.header.X-Forwarded-For}"]
    deploy: {replicas: 2}

volumes:
  certificates:
