# Removes Overlay's data path and state from every node, once the other DaemonSets are deleted: see docs/how-to/kubernetes.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: overlay-cleanup
  namespace: kube-system
  labels:
    app: overlay-cleanup
spec:
  selector:
    matchLabels:
      app: overlay-cleanup
  template:
    metadata:
      labels:
        app: overlay-cleanup
    spec:
      hostNetwork: true
      hostPID: true
      dnsPolicy: Default
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      initContainers:
        - name: cleanup
          image: overlayd
          imagePullPolicy: IfNotPresent
          args: [cleanup]
          env:
            - { name: OVERLAY_NODE_CONFIG, value: /proc/1/root/etc/overlay/overlayd.toml }
          securityContext:
            privileged: true
          volumeMounts:
            - { name: bpf, mountPath: /sys/fs/bpf }
            # These are the parents of the agent's directories, because a mount point cannot be removed.
            - { name: var-lib, mountPath: /var/lib, mountPropagation: HostToContainer }
            - { name: run, mountPath: /run, mountPropagation: HostToContainer }
            - { name: config, mountPath: /etc/overlay, readOnly: true }
        - name: cni
          image: overlayd
          imagePullPolicy: IfNotPresent
          args: [cni-installer, --remove]
          securityContext:
            privileged: true
          volumeMounts:
            - { name: cni-conf, mountPath: /etc/cni/net.d }
            - { name: cni-bin, mountPath: /opt/cni/bin }
      containers:
        # A DaemonSet needs a container that keeps running. The image has no `sleep`, so this waits for an agent that never comes.
        - name: done
          image: overlayd
          imagePullPolicy: IfNotPresent
          command: [overlayctl, status, --wait, --timeout, 24h]
      volumes:
        - { name: bpf, hostPath: { path: /sys/fs/bpf, type: Directory } }
        - { name: var-lib, hostPath: { path: /var/lib, type: Directory } }
        - { name: run, hostPath: { path: /run, type: Directory } }
        - { name: config, configMap: { name: overlayd, optional: true } }
        - { name: cni-conf, hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate } }
        - { name: cni-bin, hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate } }
