apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driver | quote }}
spec:
  attachRequired: false
  # Otherwise the kubelet changes the group of every file at each start of a pod.
  fsGroupPolicy: None
{{- range $name, $parameters := .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $name | quote }}
provisioner: {{ $.Values.driver | quote }}
allowVolumeExpansion: true
reclaimPolicy: {{ get $parameters "reclaimPolicy" | default "Delete" | quote }}
{{- if and (hasKey $parameters "mode") (not (kindIs "string" $parameters.mode)) }}
{{- fail (printf "the mode of class %s is a number, which YAML may read as decimal: put it in quotes" $name) }}
{{- end }}
parameters:
  {{- range $key, $value := omit $parameters "reclaimPolicy" }}
  {{ $key }}: {{ kindIs "string" $value | ternary $value (int64 $value) | quote }}
  {{- end }}
{{- end }}
{{- if and .Values.controller.snapshots (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Release.Name | quote }}
driver: {{ .Values.driver | quote }}
deletionPolicy: Delete
{{- end }}
