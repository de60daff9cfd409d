{{- $name := printf "%s-controller" .Release.Name }}
{{- if not .Values.hosts }}{{ fail "set hosts: see forebay-site gen helm-values" }}{{ end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
rules:
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes], verbs: [get, list, watch]}
  {{- if .Values.controller.snapshots }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots, volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents, volumesnapshotcontents/status], verbs: [get, list, watch, update, patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  # The sidecars elect no leader. If two run for a while, they take turns at each volume.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      serviceAccountName: {{ $name }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      containers:
        - name: plugin
          image: {{ required "set image" .Values.image | quote }}
          command:
            - forebay-csi
            - controller
            - --endpoint=unix:///csi/csi.sock
            - --driver={{ .Values.driver }}
            - {{ join "," .Values.hosts | printf "--hosts=%s" | quote }}
            - --filesystem={{ .Values.filesystem }}
            - --key=/etc/forebay/secret/key
            - --metrics=0.0.0.0:{{ .Values.metricsPort }}
            {{- if .Values.controller.snapshots }}
            - --snapshots
            {{- end }}
          ports:
            - {name: metrics, containerPort: {{ .Values.metricsPort }}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: key, mountPath: /etc/forebay/secret, readOnly: true}
        {{- range $sidecar := list "provisioner" "resizer" (ternary "snapshotter" "" .Values.controller.snapshots) | compact }}
        - name: {{ $sidecar }}
          image: {{ index $.Values.sidecars $sidecar | quote }}
          # A claim on a dataset is bound at most this long after its data is hot.
          args: [--csi-address=/csi/csi.sock, --retry-interval-max=15s{{ if eq $sidecar "provisioner" }}, --extra-create-metadata{{ end }}]
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: key, secret: {secretName: {{ .Values.controller.secret | quote }}, defaultMode: 256}}
