{{- /* Refuses what would change a running ring by accident: its size, its Secret, its zones, or all its values after a failed rollback. */}}
{{- $name := include "kvnode.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $from := int .Values.shrinkFrom }}
{{- if and $from (le $from $replicas) }}
  {{- fail (printf "shrinkFrom is %d, but replicas is %d. Remove shrinkFrom, for example with --set shrinkFrom=0" $from $replicas) }}
{{- end }}

{{- $size := 0 }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- /* Without a deployed revision, --reuse-values takes the values of the failed one. A template cannot tell whether that flag is set. */}}
  {{- if and (ne (dig "annotations" "kvnode/values-hash" "" .metadata) (include "kvnode.valuesHash" $)) (include "kvnode.lacksDeployedRevision" $) }}
    {{- $release := printf "%s --namespace %s" $.Release.Name $.Release.Namespace }}
    {{- fail (printf "A rollback has failed, so this upgrade may have the values of the failed revision. First run 'helm rollback %s REVISION' with the last revision that succeeded, which 'helm history %s' shows." $release $release) }}
  {{- end }}
  {{- $size = int .spec.replicas }}
  {{- if and (lt $replicas $size) (eq $from $size) (eq (dig "annotations" "kvnode/shrink-from" "" .metadata) (toString $from)) }}
    {{- fail (printf "The ring has %d nodes again, and shrinkFrom is left from an earlier shrink. To keep them, add --set replicas=%d,shrinkFrom=0" $size $size) }}
  {{- end }}
  {{- range .spec.template.spec.volumes }}
    {{- if and (eq .name "secrets") (ne .secret.secretName (include "kvnode.secretName" $)) }}
      {{- fail (printf "This would change the ring's Secret. Add --set secret.name=%s" .secret.secretName) }}
    {{- end }}
  {{- end }}
{{- else }}
  {{- /* The volumes of an uninstalled ring. With too few of them, keys would have no quorum. */}}
  {{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
    {{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}
      {{- $size = splitList "-" .metadata.name | last | add1 | max $size | int }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and (lt $replicas $size) (ne $from $size) }}
  {{- fail (printf "This would shrink the ring from %d nodes to %d. Add --set replicas=%d to keep its size, or --set shrinkFrom=%d to shrink it." $size $replicas $size $size) }}
{{- end }}

{{- if .Values.admissionPolicy }}
{{- $policy := printf "%s.%s" $name .Release.Namespace }}
# `kubectl scale` writes to a subresource, and so is not affected.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    resourceRules:
      - { apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets], resourceNames: [{{ $name }}] }
  variables:
    - { name: size, expression: string(oldObject.spec.replicas) }
    - { name: confirmed, expression: "object.metadata.?annotations['kvnode/shrink-from'].orValue('')" }
    - { name: confirmedBefore, expression: "oldObject.metadata.?annotations['kvnode/shrink-from'].orValue('')" }
    - name: zones
      expression: >-
        [oldObject, object].map(set, set.spec.template.spec.containers[0].?env.orValue([]).exists(variable,
        variable.name == 'KVNODE_ZONE' && variable.?valueFrom.?fieldRef.?fieldPath.orValue('').startsWith('metadata.labels')) ? 'label' : 'machine')
  validations:
    - expression: >-
        object.spec.replicas >= oldObject.spec.replicas ||
        (variables.confirmed == variables.size && variables.confirmedBefore != variables.size)
      messageExpression: >-
        'This would shrink the ring. Set replicas to ' + variables.size + ' to keep its size, or newly set shrinkFrom to ' + variables.size + ' to shrink it.'
    - expression: >-
        oldObject.spec.template.spec.?volumes.orValue([]).all(old, old.name != 'secrets' ||
        object.spec.template.spec.volumes.exists(new, new.name == 'secrets' && new.secret.secretName == old.secret.secretName))
      message: This would change the ring's Secret. Set secret.name to the one that the nodes use.
    - expression: >-
        variables.zones[1] == variables.zones[0] ||
        variables.zones[1] == object.metadata.?annotations['kvnode/zone-source'].orValue('')
      messageExpression: >-
        'This would change the zones of the nodes. Set zones.source to ' + variables.zones[0] + ' to keep them, or to ' + variables.zones[1] + ' to change them.'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
