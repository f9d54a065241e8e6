# Runs the agent on every node of a Kubernetes cluster, beside its pod network: see docs/how-to/kubernetes.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: overlayd
  namespace: kube-system
  labels:
    app: overlayd
spec:
  # An update replaces one agent at a time, and stops at the first one that does not become ready and stay so.
  minReadySeconds: 10
  selector:
    matchLabels:
      app: overlayd
  template:
    metadata:
      labels:
        app: overlayd
    spec:
      # The agent works on the node's network, and finds other containers by their processes.
      hostNetwork: true
      hostPID: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      containers:
        - name: overlayd
          image: overlayd
          imagePullPolicy: IfNotPresent
          # A new node joins by itself as soon as the secret overlay-join exists.
          args: [--join-token-file, /run/overlay-join/token]
          env:
            - name: OVERLAY_JOIN_MANAGERS
              valueFrom: { secretKeyRef: { name: overlay-join, key: managers, optional: true } }
            # If a node has this file, it takes the place of the ConfigMap.
            - { name: OVERLAY_NODE_CONFIG, value: /proc/1/root/etc/overlay/overlayd.toml }
            # For the hints of overlayctl.
            - name: OVERLAY_POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          # A new agent must reach the managers and the other nodes. It may wait for them without a limit.
          startupProbe:
            exec: { command: [overlayctl, status, --wait, --timeout, "5"] }
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 100000000
          # After that, it only has to answer. An update replaces all unready pods at once, so the loss of a manager must not
          # make the other agents unready.
          readinessProbe:
            exec: { command: [overlayctl, status] }
            periodSeconds: 15
            timeoutSeconds: 15
          securityContext:
            # Kubernetes has no other way to make the network settings in /proc/sys writable.
            privileged: true
          volumeMounts:
            - { name: bpf, mountPath: /sys/fs/bpf }
            - { name: state, mountPath: /var/lib/overlay }
            - { name: socket, mountPath: /run/overlay }
            - { name: docker-api, mountPath: /run/overlay-docker }
            - { name: config, mountPath: /etc/overlay, readOnly: true }
            - { name: join, mountPath: /run/overlay-join, readOnly: true }
      volumes:
        # The data path stays here while no agent runs.
        - { name: bpf, hostPath: { path: /sys/fs/bpf, type: Directory } }
        # The node's identity and its endpoints. Without it, a new container is a new node.
        - { name: state, hostPath: { path: /var/lib/overlay, type: DirectoryOrCreate } }
        # The socket for overlayctl on the host.
        - { name: socket, hostPath: { path: /run/overlay, type: DirectoryOrCreate } }
        # The socket on which proxies find the containers of all hosts.
        - { name: docker-api, hostPath: { path: /run/overlay-docker, type: DirectoryOrCreate } }
        # The settings of all nodes, under the key overlayd.toml.
        - { name: config, configMap: { name: overlayd, optional: true } }
        - { name: join, secret: { secretName: overlay-join, optional: true, defaultMode: 0400 } }
---
# Answers the containers' DNS queries while the agent is away. Update it only after the agent's rollout has ended.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: overlayd-dns
  namespace: kube-system
  labels:
    app: overlayd-dns
spec:
  minReadySeconds: 10
  selector:
    matchLabels:
      app: overlayd-dns
  template:
    metadata:
      labels:
        app: overlayd-dns
    spec:
      hostNetwork: true
      hostPID: true
      dnsPolicy: Default
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      containers:
        - name: dns
          image: overlayd
          imagePullPolicy: IfNotPresent
          args: [dns-standby]
          env:
            - { name: OVERLAY_NODE_CONFIG, value: /proc/1/root/etc/overlay/overlayd.toml }
          securityContext:
            privileged: true
          volumeMounts:
            - { name: socket, mountPath: /run/overlay, readOnly: true }
            - { name: config, mountPath: /etc/overlay, readOnly: true }
      volumes:
        - { name: socket, hostPath: { path: /run/overlay, type: DirectoryOrCreate } }
        - { name: config, configMap: { name: overlayd, optional: true } }
