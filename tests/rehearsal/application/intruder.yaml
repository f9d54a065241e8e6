# A further service of chat. The rehearsal fills in the servers.
services:
  intruder:
    image: application
    restart: always
    init: true
    command: bash /app/intruder.sh @SERVERS@
    networks: [front, back]
    volumes: [".:/app"]
    labels:
      overlay.volumes: per-host
