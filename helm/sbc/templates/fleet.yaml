{{- with $fleet := include "sbc.fleet" . | fromJson }}
{{- include "sbc.clusters" $ }}
# Its name has no checksum, so that a further cell reaches the pods without a restart.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .front }}-fleet
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sbc.labels" $ | nindent 4 }}
data:
  fleet.toml: |
    {{- include "sbc.fleetFile" $.clusters | nindent 4 }}
{{- if not .existingSecret }}
---
{{- $former := dig "data" dict (default dict (lookup "v1" "Secret" $.Release.Namespace .secret)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .secret }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sbc.labels" $ | nindent 4 }}
type: Opaque
data:
  {{- /* A key that has left the list stays: pods of the former revision still mount it. */}}
  {{- range concat .keys (keys $former) | uniq | sortAlpha }}
  {{ . }}: {{ default (randAlphaNum 64 | b64enc) (get $former .) | quote }}
  {{- end }}
{{- end }}
{{- end }}
