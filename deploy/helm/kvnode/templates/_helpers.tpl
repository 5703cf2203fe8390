{{/* The name of the StatefulSet and of the clients' Service. All other names begin with it. */}}
{{- define "kvnode.name" -}}
{{ .Values.fullnameOverride | default (contains "kvnode" .Release.Name | ternary .Release.Name (printf "%s-kvnode" .Release.Name)) }}
{{- end }}

{{/* The pods of a release named kvnode have the label of deploy/kubernetes, and those of any other release do not. */}}
{{- define "kvnode.selector" -}}
{ app.kubernetes.io/name: {{ include "kvnode.name" . }} }
{{- end }}

{{/* metadata for (list CONTEXT SUFFIX), ending with the labels. */}}
{{- define "kvnode.metadata" -}}
{{- $root := first . -}}
name: {{ include "kvnode.name" $root }}{{ last . }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: {{ include "kvnode.name" $root }}
  app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
{{- end }}

{{- define "kvnode.secretName" -}}
{{ .Values.secret.name | default (include "kvnode.name" .) }}
{{- end }}

{{/* The image for (list CONTEXT TAG). An empty TAG means that of the nodes. */}}
{{- define "kvnode.image" -}}
{{- $root := first . -}}
{{ $root.Values.image.repository }}:{{ last . | default $root.Values.image.tag | default $root.Chart.AppVersion }}
{{- end }}

{{/*
`label` or `machine`. With fewer than three zones, the label would let the ring put two copies of a key on one machine.
A running ring keeps its source, because another one moves data.
*/}}
{{- define "kvnode.zoneSource" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvnode.name" .) }}
{{- $source := "machine" }}
{{- if ne .Values.zones.source "auto" }}
  {{- $source = .Values.zones.source }}
{{- else if $running }}
  {{- range (first $running.spec.template.spec.containers).env }}
    {{- if and (eq .name "KVNODE_ZONE") (dig "valueFrom" "fieldRef" "fieldPath" "" . | hasPrefix "metadata.labels") }}
      {{- $source = "label" }}
    {{- end }}
  {{- end }}
{{- else if semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version }}
  {{- if .Values.zones.required }}
    {{- $source = "label" }}
  {{- else if .Values.admissionPolicy }}
    {{- $zones := include "kvnode.zones" . | fromJson }}
    {{- if and (ge (len $zones.untainted) 3) (not $zones.isIncomplete) }}
      {{- $source = "label" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $source }}
{{- end }}

{{/*
As JSON: `all` zones of the machines that match nodeSelector, those with an `untainted` machine, and whether a machine that may get a pod has none.
A lookup without permission is an error. A user who may not create the admission policy may not list the machines either.
*/}}
{{- define "kvnode.zones" -}}
{{- $zones := dict "all" dict "untainted" dict "isIncomplete" false }}
{{- range $machine := (lookup "v1" "Node" "" "").items }}
  {{- $labels := $machine.metadata.labels | default dict }}
  {{- $isSelected := true }}
  {{- range $key, $value := $.Values.nodeSelector }}
    {{- $isSelected = and $isSelected (hasKey $labels $key) (eq (get $labels $key) $value) }}
  {{- end }}
  {{- $isTainted := false }}
  {{- range dig "spec" "taints" list $machine }}
    {{- $isTainted = or $isTainted (ne .effect "PreferNoSchedule") }}
  {{- end }}
  {{- $zone := get $labels "topology.kubernetes.io/zone" }}
  {{- if and $isSelected $zone }}
    {{- $_ := set $zones.all $zone true }}
    {{- if not $isTainted }}
      {{- $_ := set $zones.untainted $zone true }}
    {{- end }}
  {{- else if and $isSelected (or (not $isTainted) $.Values.tolerations) }}
    {{- $_ := set $zones "isIncomplete" true }}
  {{- end }}
{{- end }}
{{- toJson $zones }}
{{- end }}

{{/* Not empty if Helm asks the cluster. Even an empty list then has fields. */}}
{{- define "kvnode.seesCluster" -}}
{{ if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* A hash of the values, except those whose change the chart checks by itself. */}}
{{- define "kvnode.valuesHash" -}}
{{ omit .Values "replicas" "shrinkFrom" "secret" | toJson | sha256sum | trunc 16 }}
{{- end }}

{{/* Not empty if a failed rollback has left the release without a deployed revision. */}}
{{- define "kvnode.lacksDeployedRevision" -}}
{{- $result := "" }}
{{- range untilStep (sub .Release.Revision 1 | int) 0 -1 }}
  {{- $record := lookup "v1" "Secret" $.Release.Namespace (printf "sh.helm.release.v1.%s.v%d" $.Release.Name .) }}
  {{- $status := dig "metadata" "labels" "status" "" $record }}
  {{- if eq $status "deployed" }}
    {{- $result = "" }}
  {{- else if eq $status "superseded" }}
    {{- $result = "true" }}
  {{- end }}
  {{- if has $status (list "deployed" "") }}
    {{- break }}
  {{- end }}
{{- end }}
{{- $result }}
{{- end }}

{{/* What the pods of nodes and agents have in common. */}}
{{- define "kvnode.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise every start would make the files accessible to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "kvnode.containerSecurity" -}}
{ allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}
