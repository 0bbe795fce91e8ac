#!/bin/bash
# Makes a virtual machine a Kubernetes cluster of one node: `one_machine_kubernetes.sh ipv4`, or `ipv6`.
# Only for a machine without a network card: the kubelet asks nobody for a login.
# kubeadm would pull images, so the control plane and CoreDNS run as services. DNS is thus on the node, like a node-local cache.
set -euo pipefail

if [ "$1" = ipv4 ]; then
    node=192.0.2.1 node_in_url=192.0.2.1 pods=10.244.0.0/24 services=10.96.0.0/24 everywhere=0.0.0.0/0
else
    node=fd00:1::1 node_in_url='[fd00:1::1]' pods=fd00:244::/64 services=fd00:96::/112 everywhere=::/0
fi
KUBECONFIG=$HOME/.kube/config
mkdir -p /etc/kubernetes /etc/cni/net.d "$HOME/.kube"
cd /etc/kubernetes

service() { # PROGRAM ARGUMENTS...
    systemd-run --quiet --unit "$1" --property Restart=always --property RestartSec=2 "$@"
}

network() {
    modprobe --all br_netfilter dummy
    echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding >/dev/null
    ip link add node type dummy
    ip address add "$node" dev node
    ip link set node up
    ip route add "$everywhere" dev node
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": "$pods"}]], "routes": [{"dst": "$everywhere"}]}
}]}
END
}

runtime() {
    cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
cni.bin_dir = "/usr/lib/cni"
containerd.runtimes.runc = {runtime_type = "io.containerd.runc.v2", options = {SystemdCgroup = true}}
END
    systemctl restart containerd
}

control_plane() {
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >tokens.csv
    openssl genrsa -out accounts.key 2048
    cat >"$KUBECONFIG" <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: c}}],
 clusters: [{name: c, cluster: {server: "https://$node_in_url:6443", certificate-authority: $PWD/apiserver.crt}}],
 users: [{name: c, user: {token: "$token"}}]}
END
    service etcd --data-dir /var/lib/etcd
    service kube-apiserver --etcd-servers http://localhost:2379 --advertise-address "$node" --cert-dir "$PWD" \
        --token-auth-file "$PWD/tokens.csv" --authorization-mode RBAC --service-cluster-ip-range "$services" \
        --service-account-issuer https://kubernetes.default.svc.cluster.local \
        --service-account-key-file "$PWD/accounts.key" --service-account-signing-key-file "$PWD/accounts.key" \
        --kubelet-preferred-address-types InternalIP
    until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 3; done
    service kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false \
        --root-ca-file "$PWD/apiserver.crt" --service-account-private-key-file "$PWD/accounts.key"
    service kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
}

node_services() {
    cat >Corefile <<END
. {
    bind $node
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        kubeconfig $KUBECONFIG c
    }
}
END
    service coredns -conf "$PWD/Corefile"
    service kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr "$pods" --proxy-mode nftables
    service kubelet --kubeconfig "$KUBECONFIG" --node-ip "$node" --cgroup-driver systemd \
        --cluster-dns "$node" --cluster-domain cluster.local
    kubectl wait --for=create node/machine --timeout 10m
    kubectl wait --for=condition=Ready node/machine --timeout 10m
}

# Claims without a class take these.
volumes() {
    for number in 1 2 3 4 5 6; do
        mkdir -p "/srv/volume-$number"
        cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume-$number}, spec: {
  capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce], local: {path: /srv/volume-$number},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}
END
    done | kubectl create --filename -
}

network
runtime
control_plane
node_services
volumes
