{{- if eq (dir (clean .Values.mount)) "/" }}
{{- fail "mount may not be directly below /, because the pods mount the directory above it: use /mnt/forebay" }}
{{- end }}
{{- $name := printf "%s-node" .Release.Name }}
{{- $sockets := printf "%s/plugins/%s" .Values.kubeletDirectory .Values.driver }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
spec:
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      automountServiceAccountToken: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      priorityClassName: system-node-critical
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: plugin
          image: {{ .Values.image | quote }}
          command:
            - forebay-csi
            - node
            - --endpoint=unix:///csi/csi.sock
            - --driver={{ .Values.driver }}
            - --mount={{ .Values.mount }}
            - --node-id=$(NODE)
            - --metrics=0.0.0.0:{{ .Values.metricsPort }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          ports:
            - {name: metrics, containerPort: {{ .Values.metricsPort }}}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: kubelet, mountPath: {{ .Values.kubeletDirectory | quote }}, mountPropagation: Bidirectional}
            # The directory above the mount, so that the plugin sees the mount of a restarted client.
            - {name: mounts, mountPath: {{ dir .Values.mount | quote }}, mountPropagation: HostToContainer}
            - {name: devices, mountPath: /dev}
        - name: registrar
          image: {{ .Values.sidecars.registrar | quote }}
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path={{ $sockets }}/csi.sock
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
      volumes:
        - {name: socket, hostPath: {path: {{ $sockets | quote }}, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: "{{ .Values.kubeletDirectory }}/plugins_registry", type: Directory}}
        - {name: kubelet, hostPath: {path: {{ .Values.kubeletDirectory | quote }}, type: Directory}}
        - {name: mounts, hostPath: {path: {{ dir .Values.mount | quote }}, type: DirectoryOrCreate}}
        - {name: devices, hostPath: {path: /dev}}
