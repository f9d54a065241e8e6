#!/usr/bin/env bash
# Makes this machine a node of Kubernetes, whose pod network is a bridge on each node. The first node has the control plane.
#
# usage: kubernetes.sh NUMBER ADDRESS…    the number of this node, from 1, and the addresses of all nodes
set -euo pipefail
number=$1 addresses=("${@:2}")
own=${addresses[number - 1]}
crt=/etc/kubernetes/crt key=/etc/kubernetes/key kubeconfig=/root/.kube/config
mkdir -p /root/.kube /etc/kubernetes /etc/cni/net.d /opt/cni/bin

# unit PROGRAM ARGUMENT…
unit() {
    printf '%s\n' '[Unit]' 'Requires=pod-host.service' 'After=pod-host.service containerd.service' 'StartLimitIntervalSec=0' \
        '[Service]' "ExecStart=/usr/local/bin/$*" 'Restart=always' 'RestartSec=2' 'TimeoutStopSec=5' \
        '[Install]' 'WantedBy=multi-user.target' >"/etc/systemd/system/$1.service"
    units+=("$1")
}

# One certificate is the authority, the API server's, and that of all its clients.
[ -e $crt ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=system:masters/CN=admin \
    -addext "subjectAltName=IP:$own" -keyout $key -out $crt
cat >$kubeconfig <<END
apiVersion: v1
kind: Config
clusters: [{name: lab, cluster: {server: "https://${addresses[0]}:6443", certificate-authority: $crt}}]
users: [{name: admin, user: {client-certificate: $crt, client-key: $key}}]
contexts: [{name: lab, context: {cluster: lab, user: admin}}]
current-context: lab
END

# The machine's control group may have no controllers, and an image that is collected cannot be pulled again.
cat >/etc/kubernetes/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $crt}}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: "0%"}
syncFrequency: 10s
END
cat >/usr/local/bin/runc-without-limits <<'END'
#!/bin/sh
for argument; do
    [ "$previous" != --bundle ] ||
        sed -Ei 's/"(cpu|memory|unified)":\{[^}]*\}/"\1":{}/g; s/"hugepageLimits":\[[^]]*\]/"hugepageLimits":[]/' "$argument/config.json"
    previous=$argument
done
exec runc "$@"
END
cat >/etc/containerd/config.toml <<END
version = 3
[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "docker.io/library/pause:latest"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dirs = ["/opt/cni/bin"] }
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "/usr/local/bin/runc-without-limits" }
END

ln -s /usr/lib/cni/{bridge,host-local,loopback,portmap} /opt/cni/bin
cat >/etc/cni/net.d/10-pods.conflist <<END
{"cniVersion": "0.3.1", "name": "pods", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24"}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
END

# The kubelet insists on settings of the whole kernel. It sees files in their places, so the real ones stay as they are.
cat >/usr/local/bin/pod-host <<'END'
#!/bin/bash -eu
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000 kernel/random/boot_id=$(</proc/sys/kernel/random/uuid); do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    chmod 444 "$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
ln -sf null /dev/kmsg
sysctl -qw net.ipv4.ip_forward=1
iptables -P FORWARD ACCEPT
END
for index in "${!addresses[@]}"; do
    [ "${addresses[index]}" = "$own" ] || echo "ip route replace 10.244.$((index + 1)).0/24 via ${addresses[index]}"
done >>/usr/local/bin/pod-host
chmod +x /usr/local/bin/{pod-host,runc-without-limits}
printf '%s\n' '[Service]' Type=oneshot RemainAfterExit=yes ExecStart=/usr/local/bin/pod-host >/etc/systemd/system/pod-host.service

# The web server of the image nginx ignores SIGTERM, and would delay a reboot.
printf '%s\n' '[Manager]' DefaultTimeoutStopSec=15s >/etc/systemd/system.conf

units=()
if [ "$number" = 1 ]; then
    unit etcd --data-dir /var/lib/etcd --unsafe-no-fsync --log-level error
    # That feature needs a newer etcd than conda-forge's.
    unit kube-apiserver --etcd-servers http://127.0.0.1:2379 --feature-gates SizeBasedListCostEstimate=false \
        --advertise-address "$own" --service-cluster-ip-range 10.96.0.0/16 --allow-privileged --authorization-mode RBAC \
        --client-ca-file $crt --tls-cert-file $crt --tls-private-key-file $key \
        --kubelet-client-certificate $crt --kubelet-client-key $key --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file $crt --service-account-signing-key-file $key
    unit kube-controller-manager --kubeconfig $kubeconfig --leader-elect=false --secure-port 0 --root-ca-file $crt
    unit kube-scheduler --kubeconfig $kubeconfig --leader-elect=false --secure-port 0
fi
unit kubelet --config /etc/kubernetes/kubelet.yaml --kubeconfig $kubeconfig --node-ip "$own"
# The nodes differ in their mode. The size of conntrack's table is the whole kernel's, and 0 leaves it alone.
modes=(nftables iptables)
unit kube-proxy --kubeconfig $kubeconfig --proxy-mode "${modes[number % 2]}" --cluster-cidr 10.244.0.0/16 \
    --conntrack-max-per-core 0 --oom-score-adj 0

docker import --change 'CMD ["/bin/sleep", "infinity"]' /tmp/image.tar pause
docker save pause busybox nginx | ctr --namespace k8s.io images import --local -
systemctl mask --now docker.socket docker
rm -f /run/docker.sock
systemctl restart containerd
systemctl enable --now "${units[@]}"
