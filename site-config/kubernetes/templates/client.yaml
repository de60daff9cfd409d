{{- if .Values.client.enabled }}
{{- $name := printf "%s-client" .Release.Name }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
spec:
  # A new pod takes the mount over while the old one still runs.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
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
      # The client reads the supplementary groups of its callers from /proc.
      hostPID: true
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: 120
      containers:
        - name: client
          image: {{ .Values.image | quote }}
          command:
            - sh
            - -c
            - 'stat -f "$1" >/dev/null 2>&1 || umount --lazy "$1" 2>/dev/null; mkdir -p "$1"; exec forebay-client --supervise /tmp/serving "$0" "$1" -o "$2"'
            - {{ printf "%s/%s" (join "," .Values.hosts) .Values.filesystem | quote }}
            - {{ .Values.mount | quote }}
            - {{ printf "key=/etc/forebay/secret/key,datasets=none,%s" .Values.client.options | quote }}
          readinessProbe: {exec: {command: [test, -e, /tmp/serving]}, periodSeconds: 5}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: mounts, mountPath: {{ dir .Values.mount | quote }}, mountPropagation: Bidirectional}
            - {name: sockets, mountPath: /run/forebay}
            # A container's own /dev lacks the loop devices that the kernel adds, and `sync` may need one.
            - {name: devices, mountPath: /dev}
            - {name: key, mountPath: /etc/forebay/secret, readOnly: true}
      volumes:
        - {name: mounts, hostPath: {path: {{ dir .Values.mount | quote }}, type: DirectoryOrCreate}}
        - {name: sockets, hostPath: {path: "/run/forebay-pods/{{ .Release.Namespace }}.{{ $name }}", type: DirectoryOrCreate}}
        - {name: devices, hostPath: {path: /dev}}
        - {name: key, secret: {secretName: {{ .Values.client.secret | quote }}, defaultMode: 256}}
{{- end }}
