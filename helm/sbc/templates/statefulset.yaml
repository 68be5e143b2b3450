{{- include "sbc.clusters" . }}
{{- range $ := .clusters }}
---
{{- $name := include "sbc.fullname" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sbc.labels" . | nindent 4 }}
  annotations:
    checksum/values: {{ include "sbc.valuesChecksum" . | quote }}
    configmaps/former: {{ include "sbc.former" . | fromJsonArray | join " " | quote }}
    {{- if include "sbc.once" (list . "sbc.runsHooks") }}
    # The next upgrade learns from this whether it replaces the pods.
    checksum/pods: {{ include "sbc.podChecksum" (list . "sbc.nodePod") | quote }}
    {{- end }}
    {{- if include "sbc.witness" . | fromJson }}
    # A witness that stops leaves the cluster if this is missing.
    members/witness: {{ include "sbc.witnessName" . }}
    {{- end }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ include "sbc.replicas" . }}
  # No pod is ready before a majority is there. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  {{- if include "sbc.since" (list . "1.23") }}
  {{- if and .fleet (not .Values.cluster.addresses) }}
  # The other clusters find a new pod by the DNS, which Kubernetes caches for 30 s. The next pod stays until then.
  minReadySeconds: 30
  {{- else }}
  minReadySeconds: 5
  {{- end }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "sbc.selector" . | nindent 6 }}
  template:
    {{- include "sbc.once" (list . "sbc.nodePod") | nindent 4 }}
  {{- if .Values.cluster.persistence.enabled }}
  {{- $keep := .Values.cluster.persistence }}
  {{- if and (include "sbc.since" (list . "1.27")) (has "Delete" (list $keep.whenScaled $keep.whenDeleted)) }}
  # If both are Retain, the default, it is left out: Helm before 3.8 cannot change a set that names it.
  persistentVolumeClaimRetentionPolicy:
    whenScaled: {{ $keep.whenScaled }}
    whenDeleted: {{ $keep.whenDeleted }}
  {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- include "sbc.selector" . | nindent 10 }}
      spec:
        accessModes:
          {{- toYaml .Values.cluster.persistence.accessModes | nindent 10 }}
        {{- with .Values.cluster.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.cluster.persistence.size }}
  {{- end }}
{{- end }}

{{- define "sbc.nodePod" -}}
{{- $admin := include "sbc.admin" . | fromJson -}}
metadata:
  labels:
    {{- include "sbc.labels" . | nindent 4 }}
    {{- with .Values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    kubectl.kubernetes.io/default-container: sbc
    {{- $networks := list }}
    {{- range .Values.interfaces }}
    {{- if .network }}
    {{- $networks = append $networks .network }}
    {{- end }}
    {{- end }}
    {{- with $networks }}
    k8s.v1.cni.cncf.io/networks: {{ toJson . | squote }}
    {{- end }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ include "sbc.serviceAccount" . }}
  automountServiceAccountToken: {{ dig "automountToken" true .Values.serviceAccount }}
  enableServiceLinks: false
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ . }}
  {{- end }}
  {{- if eq .Values.network.mode "hostNetwork" }}
  hostNetwork: true
  dnsPolicy: ClusterFirstWithHostNet
  {{- end }}
  # For the hook, which moves the calls and may leave the cluster; for the calls that are left; and for
  # their BYEs and CDRs.
  {{- $cloud := ternary 0 30 (empty (default dict .Values.cluster.cloud).provider) }}
  terminationGracePeriodSeconds: {{ add (int .Values.drain.seconds) (int .Values.drain.hangupAfterSeconds) 40 $cloud }}
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
    {{- with .Values.sysctls }}
    sysctls:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  topologySpreadConstraints:
    {{- if ne .Values.topologySpread.nodes "required" }}
    - maxSkew: 1
      topologyKey: kubernetes.io/hostname
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "sbc.selector" . | nindent 10 }}
    {{- end }}
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: {{ if eq .Values.topologySpread.zones "required" }}DoNotSchedule{{ else }}ScheduleAnyway{{ end }}
      labelSelector:
        matchLabels:
          {{- include "sbc.selector" . | nindent 10 }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with include "sbc.affinity" . | fromJson }}
  affinity:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if include "sbc.lookups" . }}
  initContainers:
    {{- range .Values.interfaces }}
    {{- $advertise := default dict .advertise }}
    {{- $from := default "bind" $advertise.from }}
    {{- if or (eq $from "nodeExternal") (eq $from "nodeAnnotation") }}
    - name: address-{{ .name }}
      image: {{ include "sbc.image" $ }}
      imagePullPolicy: {{ $.Values.image.pullPolicy }}
      command: [/usr/bin/sbcctl]
      args:
        - kube
        - address
        {{- if eq $from "nodeAnnotation" }}
        - --from=annotation
        - --annotation={{ required (printf "interface %s: advertise.value names the annotation" .name) $advertise.value }}
        {{- else }}
        - --from=external
        {{- end }}
        - --file=/run/sbc/address-{{ .name }}
      env:
        - name: NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
      securityContext:
        {{- include "sbc.securityContext" $ | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {cpu: 100m, memory: 64Mi}
      volumeMounts:
        - {name: run, mountPath: /run/sbc}
    {{- end }}
    {{- end }}
  {{- end }}
  containers:
    - name: sbc
      image: {{ include "sbc.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [/usr/bin/sbc-node]
      args: [run, --config, /etc/sbc/sbc.toml]
      env:
        {{- include "sbc.env" . | nindent 8 }}
      ports:
        - {name: metrics, containerPort: {{ int .Values.metrics.port }}, protocol: TCP}
        - {name: cluster, containerPort: {{ int .Values.cluster.port }}, protocol: TCP}
        {{- range include "sbc.servers" . | fromJsonArray }}
        - {name: {{ .name }}, containerPort: {{ int .port }}, protocol: TCP}
        {{- end }}
        {{- range include "sbc.hostPorts" . | fromJsonArray }}
        - {name: {{ .name }}, containerPort: {{ .port }}, protocol: {{ .protocol }}}
        {{- end }}
      {{- include "sbc.probes" . | nindent 6 }}
      lifecycle:
        preStop:
          exec:
            command:
              {{- include "sbc.preStop" . | nindent 14 }}
      securityContext:
        readOnlyRootFilesystem: true
        runAsNonRoot: true
        {{- with include "sbc.capabilities" . }}
        # Without this, a user other than root does not get the capabilities of the program's file.
        allowPrivilegeEscalation: true
        capabilities:
          drop: [ALL]
          add: {{ . }}
        {{- else }}
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
        {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: config, mountPath: /etc/sbc, readOnly: true}
        {{- if $admin }}
        - {name: files, mountPath: /etc/sbc/files, readOnly: true}
        {{- end }}
        {{- if .Values.existingSecret }}
        - {name: secrets, mountPath: /etc/sbc-secrets, readOnly: true}
        {{- end }}
        - {name: run, mountPath: /run/sbc}
        - {name: data, mountPath: /var/lib/sbc}
        {{- if include "sbc.recordingsClaim" . }}
        - {name: recordings, mountPath: /var/lib/sbc/recordings}
        {{- end }}
  volumes:
    - name: config
      projected:
        defaultMode: 0440
        sources:
          - configMap:
              name: {{ include "sbc.configName" . }}
              items: [{key: sbc.toml, path: sbc.toml}]
          {{- if and .fleet (not .cell) }}
          - configMap:
              name: {{ .fleet.front }}-fleet
              items: [{key: fleet.toml, path: fleet.toml}]
          {{- end }}
          {{- if and .Values.files (not $admin) }}
          {{- include "sbc.fileSource" (list . (include "sbc.filesName" .)) | nindent 10 }}
          {{- end }}
          {{- range include "sbc.secrets" . | fromJsonArray }}
          {{- include "sbc.secretSource" . | nindent 10 }}
          {{- end }}
    {{- if $admin }}
    # A volume of their own needs no list of the files, whose change would replace the pods.
    - name: files
      configMap: {name: {{ include "sbc.filesName" . }}, defaultMode: 0440}
    {{- end }}
    {{- with .Values.existingSecret }}
    - name: secrets
      secret: {secretName: {{ . }}, defaultMode: 0440}
    {{- end }}
    {{- with include "sbc.recordingsClaim" . }}
    - name: recordings
      persistentVolumeClaim: {claimName: {{ . }}}
    {{- end }}
    - name: run
      emptyDir: {medium: Memory, sizeLimit: 16Mi}
    {{- if not .Values.cluster.persistence.enabled }}
    - name: data
      emptyDir: {sizeLimit: {{ .Values.cluster.sizeLimit }}}
    {{- end }}
{{- end }}
