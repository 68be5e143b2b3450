{{- include "sbc.clusters" . }}
{{- $front := first .clusters }}
{{- range $ := .clusters }}
---
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "sbc.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sbc.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "sbc.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # SIP and media.
    - ports:
        {{- range .Values.interfaces }}
        {{- range include "sbc.ports" (ternary list .listen (default false .isLink)) | fromJsonArray }}
        - {port: {{ .port }}, protocol: {{ .protocol }}}
        {{- end }}
        {{- with .media }}
        {{- $ports := splitList "-" .ports }}
        {{- if include "sbc.since" (list $ "1.22") }}
        - {port: {{ index $ports 0 }}, endPort: {{ index $ports 1 }}, protocol: UDP}
        {{- else }}
        # This release of Kubernetes has no ranges here: every port.
        - {protocol: UDP}
        {{- end }}
        {{- end }}
        {{- end }}
      {{- with .Values.networkPolicy.sipFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        # The pod of `helm test`.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "sbc.name" $ }}-test
              app.kubernetes.io/instance: {{ $.Release.Name }}
      {{- end }}
    {{- with .fleet }}
    # The front and its cells.
    - ports:
        - {port: {{ int .port }}, protocol: UDP}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: {{ $.Release.Name }}
    # `sbcctl --fleet` and the console run in the front.
    - ports:
        - {port: admin, protocol: TCP}
      from:
        - podSelector:
            matchLabels:
              {{- include "sbc.selector" $front | nindent 14 }}
    {{- end }}
    {{- include "sbc.memberRules" . | nindent 4 }}
    {{- if include "sbc.console" . | fromJson }}
    - ports:
        - {port: console, protocol: TCP}
      {{- with .Values.networkPolicy.consoleFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if include "sbc.control" . | fromJson }}
    - ports:
        - {port: control, protocol: TCP}
      {{- with .Values.networkPolicy.controlFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- /* An authority and a load balancer ask from addresses that nobody knows beforehand. */}}
    {{- range $server := list "acme" "probe" }}
    {{- if include (printf "sbc.%s" $server) $ | fromJson }}
    - ports:
        - {port: {{ $server }}, protocol: TCP}
    {{- end }}
    {{- end }}
    {{- if include "sbc.admin" . | fromJson }}
    # The hook that applies the configuration.
    - ports:
        - {port: admin, protocol: TCP}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "sbc.name" . }}-apply
              app.kubernetes.io/instance: {{ .Release.Name }}
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- if include "sbc.witness" . | fromJson }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "sbc.witnessName" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sbc.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "sbc.witnessSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- include "sbc.memberRules" . | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "sbc.memberRules" -}}
# The channel between the pods is for them alone.
- ports:
    - {port: cluster, protocol: TCP}
  from:
    - podSelector:
        {{- if include "sbc.reachesWitness" . }}
        {{- include "sbc.membersSelector" . | nindent 8 }}
        {{- else }}
        matchLabels:
          {{- include "sbc.selector" . | nindent 10 }}
        {{- end }}
- ports:
    - {port: metrics, protocol: TCP}
  from:
    {{- with .Values.networkPolicy.metricsFrom }}
    {{- toYaml . | nindent 4 }}
    {{- else }}
    - namespaceSelector: {}
    {{- end }}
{{- end }}
