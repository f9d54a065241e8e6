# Lets pods opt in to a second interface in one of Overlay's networks: see docs/how-to/kubernetes.md.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: overlay-cni
  namespace: kube-system
  labels:
    app: overlay-cni
spec:
  # The new installer starts before the old one ends, so the plugin stays during an update, and if a pod is deleted.
  updateStrategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  minReadySeconds: 5
  selector:
    matchLabels:
      app: overlay-cni
  template:
    metadata:
      labels:
        app: overlay-cni
    spec:
      hostNetwork: true
      hostPID: true
      dnsPolicy: Default
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      containers:
        - name: installer
          image: overlayd
          imagePullPolicy: IfNotPresent
          args:
            - cni-installer
            # The namespaces whose pods may opt in, separated by commas. NetworkPolicy does not apply to the second interface.
            - --namespaces=overlay
          readinessProbe:
            exec: { command: [overlayd, cni-installer, --check] }
            periodSeconds: 10
            timeoutSeconds: 10
          securityContext:
            # It asks the node's systemd whether the node shuts down, and reads the node's files.
            privileged: true
          volumeMounts:
            - { name: cni-conf, mountPath: /etc/cni/net.d }
            - { name: cni-bin, mountPath: /opt/cni/bin }
      volumes:
        # These paths must be containerd's conf_dir, and that of its bin_dirs which has the pod network's plugins. A new node
        # may lack them, and the installer must run before the pod network is ready.
        - { name: cni-conf, hostPath: { path: /etc/cni/net.d, type: DirectoryOrCreate } }
        - { name: cni-bin, hostPath: { path: /opt/cni/bin, type: DirectoryOrCreate } }
