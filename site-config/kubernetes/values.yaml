# An image built from site-config/packaging/Containerfile. Required.
image: ""
# The Secrets for its registry, as in [{name: registry}].
imagePullSecrets: []
# Each filesystem needs a driver of its own.
driver: csi.forebay
# `forebay-site gen helm-values` prints these three.
hosts: []
filesystem: scratch
mount: /mnt/forebay

controller:
  # A Secret whose entry `key` is a credential of the role stager.
  secret: forebay-controller
  # Each VolumeSnapshot holds the whole filesystem. This needs a credential of the role org-admin, or the cluster key.
  snapshots: false

# For nodes that do not mount the filesystem themselves. A new pod takes the mount over from the old one.
client:
  enabled: false
  # A Secret whose entry `key` is a credential of the role node.
  secret: forebay-node
  options: ""

kubeletDirectory: /var/lib/kubelet
nodeSelector: {}
tolerations: []
metricsPort: 9444

# Each may have uid, gid, mode (in quotes), source and reclaimPolicy.
storageClasses:
  forebay: {mode: "2770"}

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.2.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.13.2
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.2.1
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.13.0
