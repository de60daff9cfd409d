# One real Kubernetes node in a lab's node, and the checks of forebay-csi on it. It pulls no image.
# shellcheck shell=bash
K=/run/kube NODE=$(hostname) ADDRESS=$(getent hosts "$(hostname)" | cut -d ' ' -f 1)
export PATH=/run/lab/kubernetes/bin:$PATH KUBECONFIG=$K/config HOME=$K
daemon() { setsid "$@" </dev/null &>"$LOG/$1.txt" & disown; }

# The kubelet must not change the machine's settings or cgroups.
protect_machine() {
    local setting copy tree
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        copy=$(mktemp -p $K)
        echo "${setting#*=}" >"$copy"
        mount --bind "$copy" "/proc/sys/${setting%=*}"
    done
    for tree in $(findmnt --raw --noheadings --output TARGET --types cgroup,cgroup2); do mount -o remount,bind,ro "$tree"; done
    for tree in /var/lib /var/log /opt /usr/libexec; do mount -t tmpfs empty $tree; done
    mount --make-rshared /
}

import_image() {
    mkdir -p image/root/bin
    cp /bin/busybox image/root/bin
    chroot image/root /bin/busybox --install -s /bin
    cp "$(command -v forebay)" image/root/bin/forebay-client
    ldd image/root/bin/forebay-client | grep -o '/[^ ]*' | xargs cp --parents --dereference -t image/root
    mkdir image/root/tmp
    tar -C image/root -cf image/layer.tar .
    echo '[{"Config": "config.json", "RepoTags": ["localhost/shell:1"], "Layers": ["layer.tar"]}]' >image/manifest.json
    echo '{"os": "linux", "architecture": "amd64", "config": {"Cmd": ["/bin/sleep", "9999"]}, "rootfs": {"type": "layers",' \
        "\"diff_ids\": [\"sha256:$(sha256sum <image/layer.tar | cut -d ' ' -f 1)\"]}}" >image/config.json
    tar -C image -cf image.tar manifest.json config.json layer.tar
    within 120 ctr --namespace k8s.io images import image.tar &>/dev/null
}

start_kubernetes() {
    mkdir -p $K/kubelet && cd $K || return
    protect_machine
    openssl genrsa -out accounts.key 2048
    echo secret,admin,admin,system:masters >tokens
    daemon etcd --data-dir etcd
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --bind-address 127.0.0.1 \
        --advertise-address "$ADDRESS" --service-cluster-ip-range 10.251.0.0/24 --token-auth-file tokens --allow-privileged \
        --service-account-{,signing-}key-file=accounts.key --service-account-issuer https://localhost \
        --disable-admission-plugins ServiceAccount
    printf '%s\n' '#!/bin/sh' 'exec runc --rootless=true "$@"' | install /dev/stdin runc-rootless
    printf '%s\n' 'version = 2' "root = '$K/containerd'" '[plugins."io.containerd.grpc.v1.cri"]' \
        'sandbox_image = "localhost/shell:1"' {disable_cgroup,disable_apparmor,restrict_oom_score_adj}' = true' \
        "containerd.runtimes.runc = { runtime_type = 'io.containerd.runc.v2', options.BinaryName = '$K/runc-rootless' }" >containerd.toml
    daemon containerd --config containerd.toml
    import_image
    kubectl config set-cluster lab --server https://127.0.0.1:6443 --certificate-authority certificates/apiserver.crt
    kubectl config set-credentials admin --token secret
    kubectl config set-context lab --cluster lab --user admin
    kubectl config use-context lab
    within 180 kubectl get --raw /readyz &>/dev/null
    printf '%s\n' 'apiVersion: kubelet.config.k8s.io/v1beta1' 'kind: KubeletConfiguration' 'protectKernelDefaults: true' \
        {cgroupsPerQOS,failSwapOn,makeIPTablesUtilChains,localStorageCapacityIsolation}': false' 'enforceNodeAllocatable: []' \
        'oomScoreAdj: 0' 'evictionHard: {memory.available: 1Mi}' 'authorization: {mode: AlwaysAllow}' \
        'authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}' >kubelet.yaml
    daemon kubelet --config kubelet.yaml --kubeconfig config --root-dir $K/kubelet --node-ip "$ADDRESS"
    daemon kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0 \
        --controllers persistentvolume-binder,pvc-protection,pv-protection,daemonset
    daemon kube-scheduler --kubeconfig config --leader-elect=false --secure-port 0
    within 180 kubectl get node "$NODE" &>/dev/null
}

# Does what the sidecar node-driver-registrar does.
register_plugin() {
    setsid /run/lab/bin/deploy-tools/bin/python "$T/registrar.py" $K/kubelet/plugins_registry/forebay.sock "$SOCKETS/node.sock" \
        </dev/null &>"$LOG/registrar.txt" &
    disown
    within 60 says csi.forebay kubectl get csinode "$NODE" -o yaml
}

# pod NAME READ-ONLY PROPAGATION: starts a pod of alice with the claim at /data.
pod() {
    kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: $NODE
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 2001, runAsGroup: 2001}
  volumes: [{name: data, persistentVolumeClaim: {claimName: claim, readOnly: $2}}]
  containers:
    - {name: shell, image: "localhost/shell:1", imagePullPolicy: Never, volumeMounts: [{name: data, mountPath: /data, mountPropagation: $3}]}
END
}
inside() { kubectl exec "$1" -- sh -ec "$2"; }
has_no_volume_mounted() { ! grep -q 'kubernetes.io~csi' /proc/self/mountinfo; }

check_chart() {
    printf '%s\n' 'schema = 1' 'cluster.name = "lab"' 'storage = { hosts = ["s1:7440", "s2:7440"], filesystem = "demo" }' >site.toml
    forebay-site gen helm-values --file site.toml >values.yaml
    helm lint "$T/chart" -f values.yaml --set image=localhost/shell:1
    helm template lab "$T/chart" -f values.yaml --set image=localhost/shell:1,client.enabled=true,controller.snapshots=true >all.yaml
    refused quotes helm template lab "$T/chart" -f values.yaml --set image=x,storageClasses.a.mode=504
    refused 'directly below' helm template lab "$T/chart" -f values.yaml --set image=x,mount=/scratch
    says '^reclaimPolicy: "Retain"' helm template lab "$T/chart" -f values.yaml --set image=x,storageClasses.a.reclaimPolicy=Retain
    kubectl apply --dry-run=server -f all.yaml
    helm template lab "$T/chart" -f values.yaml --set image=localhost/shell:1 --show-only templates/driver.yaml | kubectl apply -f -
}

# The chart's DaemonSet replaces the node's mount. A pod without mount propagation writes through a rollout of it.
check_client_pods() {
    local writer
    kubectl delete pod --all
    within 120 has_no_volume_mounted
    umount "$M"
    kubectl taint node "$NODE" node.kubernetes.io/not-ready- || true
    kubectl create secret generic forebay-node --from-file "key=$KEY"
    helm template lab "$T/chart" -f values.yaml --set "image=localhost/shell:1,client.enabled=true,hosts={$HOSTS}" \
        --set-json 'tolerations=[{"operator": "Exists"}]' --show-only templates/client.yaml | kubectl apply -f -
    kubectl rollout status --timeout 120s daemonset/lab-client
    pod plain false None
    kubectl wait --for condition=Ready --timeout 180s pod plain
    # shellcheck disable=SC2016 # the pod expands it
    inside plain 'n=0; until [ -e /data/stop ]; do n=$((n + 1)); echo $n; sleep 0.02; done >/data/numbers' &
    writer=$!
    within 60 test -s "$volume/numbers"
    kubectl rollout restart daemonset/lab-client
    kubectl rollout status --timeout 120s daemonset/lab-client
    within 120 has_one_client_pod
    says 'inherited the mount' kubectl logs daemonset/lab-client
    if [ "$RESENDS" = true ]; then
        pkill -KILL -x forebay-client
        within 60 says 'took over the mount' kubectl logs daemonset/lab-client
    fi
    touch "$volume/stop"
    wait "$writer"
    seq "$(wc -l <"$volume/numbers")" | cmp - "$volume/numbers"
}
has_one_client_pod() { [ "$(kubectl get pod --selector app=lab-client --no-headers | wc -l)" = 1 ]; }

check_pods() {
    local volume=$M/volumes/shared
    create shared 16
    kubectl apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec: {capacity: {storage: 16Mi}, accessModes: [ReadWriteMany], storageClassName: forebay, csi: {driver: csi.forebay, volumeHandle: shared}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: claim}
spec: {resources: {requests: {storage: 16Mi}}, accessModes: [ReadWriteMany], storageClassName: forebay, volumeName: shared}
END
    pod writer false HostToContainer
    pod reader true HostToContainer
    pod plain false None
    kubectl wait --for condition=Ready --timeout 180s pod --all
    inside writer 'echo first >/data/file'
    test "$(inside reader 'cat /data/file')$(cat "$volume/file")" = firstfirst
    refused 'Read-only' inside reader 'touch /data/other'
    says ' 16 ' inside writer 'df -m /data' || fail 'df does not show the quota'
    refused 'quota' inside writer 'dd if=/dev/urandom of=/data/large bs=1M count=24 conv=fsync'
    expand shared 64
    within 60 inside writer 'dd if=/dev/urandom of=/data/large bs=1M count=24 conv=fsync'

    pkill -KILL -f '^forebay-csi node'
    inside plain 'echo second >/data/file; sync /data/file'
    start_plugin node
    if [ "$RESENDS" = true ]; then
        inside plain 'exec 3>/data/open; echo a >&3; until [ -e /data/killed ]; do sleep 0.1; done; echo b >&3' &
        within 60 test -s "$volume/open"
        kill_client
        touch "$volume/killed"
        wait $!
        test "$(xargs <"$volume/open")" = 'a b'
    fi
    restart_client refused 'not connected' inside writer 'ls /data'
    within 60 inside writer 'echo third >>/data/file'
    within 60 says third inside reader 'cat /data/file'
    refused 'Read-only' inside reader 'touch /data/other'
    refused 'not connected' inside plain 'ls /data'

    check_client_pods

    kubectl delete pod plain
    within 120 has_no_volume_mounted
    test -e "$volume/file"
    delete shared
    test ! -e "$volume"
}
