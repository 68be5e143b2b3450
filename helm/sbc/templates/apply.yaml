{{- include "sbc.clusters" . }}
{{- range $ := .clusters }}
---
{{- $name := include "sbc.fullname" . }}
{{- with $admin := include "sbc.admin" . | fromJson }}
{{- if not (or .existingSecret $.cell) }}
{{- $data := dig "data" dict (default dict (lookup "v1" "Secret" $.Release.Namespace .secret)) }}
{{- if not $data }}
{{- $peers := include "sbc.peers" $ }}
{{- $authority := genCA (printf "%s-admin" $name) 36500 }}
{{- $pair := genSignedCert "helm" nil (list $peers) 36500 $authority }}
{{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $pair.Cert) "tls.key" (b64enc $pair.Key) }}
{{- end }}
# The pods and the hook show each other this certificate. The key of its authority is not kept.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .secret }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sbc.labels" $ | nindent 4 }}
type: kubernetes.io/tls
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
{{- $jobs := dict "apply" "post-install,post-upgrade" }}
{{- /* The Job of a rollback accepts losses, so it must not reach a tool that starts it with every change. */}}
{{- if include "sbc.once" (list $ "sbc.runsHooks") }}{{ $_ := set $jobs "rollback" "post-rollback" }}{{ end }}
{{- range $job, $hooks := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "sbc.jobName" (list $ $job) }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sbc.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    {{- if and $.fleet (not $.cell) }}
    # The cells know a change before the front sends them calls that need it.
    helm.sh/hook-weight: "1"
    {{- end }}
    # The Job stays, because its log has the differences, or the reason for a refusal.
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ include "sbc.name" $ }}-apply
        app.kubernetes.io/instance: {{ $.Release.Name }}
    spec:
      {{- include "sbc.jobPod" $ | nindent 6 }}
      serviceAccountName: {{ include "sbc.serviceAccount" $ }}
      containers:
        - name: apply
          image: {{ include "sbc.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [/usr/bin/sbcctl]
          args:
            - --endpoint=https://{{ include "sbc.peers" $ }}:{{ int $admin.port }}
            {{- if $.cell }}
            - --server-name={{ $.fleet.frontPeers }}
            {{- end }}
            - --ca=/etc/sbc/admin/ca.crt
            - --cert=/etc/sbc/admin/tls.crt
            - --key=/etc/sbc/admin/tls.key
            - kube
            - apply
            - /etc/sbc/sbc.toml
            - --message=Helm release {{ $.Release.Name }}, {{ ternary "back to " "" (eq $job "rollback") }}revision {{ $.Release.Revision }}
            - --namespace={{ $.Release.Namespace }}
            - --statefulset={{ $name }}
            {{- if or $.Values.acceptLosses (eq $job "rollback") }}
            - --accept-losses
            {{- end }}
          env:
            - {name: SBC_VALUES_CHECKSUM, value: {{ include "sbc.valuesChecksum" $ | quote }}}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "sbc.securityContext" $ | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {cpu: "1", memory: 256Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/sbc, readOnly: true}
            - {name: files, mountPath: /etc/sbc/files, readOnly: true}
            {{- if $.Values.existingSecret }}
            - {name: secrets, mountPath: /etc/sbc-secrets, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap:
                  name: {{ include "sbc.configName" $ }}
                  items: [{key: sbc.toml, path: sbc.toml}]
              - secret:
                  name: {{ $admin.secret }}
                  items: [{key: ca.crt, path: admin/ca.crt}, {key: tls.crt, path: admin/tls.crt}, {key: tls.key, path: admin/tls.key}]
        - name: files
          configMap: {name: {{ include "sbc.filesName" $ }}, defaultMode: 0440}
        {{- with $.Values.existingSecret }}
        - name: secrets
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
