# A Compose file for Overlay. Its web server publishes a TCP and a UDP port.
services:
  web:
    image: chat-web
    restart: always
    command: bash /app/web-with-udp.sh chat
    networks: [front, back]
    volumes: [".:/app"]
    labels:
      overlay.publish: 8082:80,7000:7/udp
      overlay.volumes: per-host
  db:
    image: application
    restart: always
    command: bash /app/database.sh
    user: postgres
    stop_signal: SIGINT
    networks: [back]
    volumes: [".:/app", "data:/var/lib/postgresql"]
    labels:
      overlay.service: chat_db
  writer:
    image: application
    restart: always
    command: bash /app/writer.sh chat chat_db
    labels:
      overlay.volumes: per-host
    networks: [front, back]
    volumes: [".:/app"]

networks:
  front: {name: chat_front, external: true}
  back: {name: chat_back, external: true}

volumes:
  data:
