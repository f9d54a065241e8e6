# Runs the agent of one host: `docker compose up --detach`. For a new image, replace the service
# overlayd first, and then the other one. Traffic and DNS go on meanwhile.
name: overlay

services:
  overlayd:
    image: overlayd
    container_name: overlayd
    restart: always
    # The container is healthy while the node is in a cluster, and ready.
    healthcheck:
      test: [CMD, overlayctl, status, --wait, --timeout, "5"]
      interval: 15s
      timeout: 15s
      start_period: 1m
    # The agent works on the host's network, and finds other containers by their processes.
    network_mode: host
    pid: host
    cap_drop: [ALL]
    # SYS_ADMIN loads BPF programs and enters network namespaces. NET_ADMIN and NET_RAW create devices and send packets.
    # SYS_PTRACE, SYS_CHROOT and DAC_READ_SEARCH reach other containers and the host's programs.
    # CHOWN is for socket_group, and SYS_NICE keeps a busy host from delaying the agent.
    # NET_BIND_SERVICE keeps the host's programs off published ports below 1024.
    cap_add: [CHOWN, DAC_READ_SEARCH, NET_ADMIN, NET_BIND_SERVICE, NET_BROADCAST, NET_RAW, SYS_ADMIN, SYS_CHROOT, SYS_NICE, SYS_PTRACE]
    security_opt:
      # Docker's AppArmor profile forbids to enter other containers' networks.
      - apparmor=unconfined
      # Otherwise the host's network settings in /proc/sys are read-only.
      - systempaths=unconfined
    # The containers' DNS queries reach the agent through a TAP device.
    devices: [/dev/net/tun]
    volumes:
      # The data path stays here while no agent runs.
      - /sys/fs/bpf:/sys/fs/bpf
      # The node's identity and its endpoints. Without it, a new container is a new node.
      - /var/lib/overlay:/var/lib/overlay
      # The socket for overlayctl on the host.
      - /run/overlay:/run/overlay
      # The socket on which proxies find the containers of all hosts.
      - /run/overlay-docker:/run/overlay-docker
      # The configuration file, if there is one.
      - /etc/overlay:/etc/overlay:ro

  # Answers the containers' DNS queries while the agent is away.
  dns:
    image: overlayd
    container_name: overlayd-dns
    command: [dns-standby]
    restart: always
    network_mode: host
    pid: host
    cap_drop: [ALL]
    cap_add: [DAC_READ_SEARCH, NET_ADMIN, NET_BROADCAST, SYS_ADMIN, SYS_NICE, SYS_PTRACE]
    security_opt: [apparmor=unconfined]
    volumes:
      - /run/overlay:/run/overlay:ro
      - /etc/overlay:/etc/overlay:ro
