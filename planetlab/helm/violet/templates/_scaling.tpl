{{/* Refuses to remove nodes that have not handed off their keys. Under `helm template` nothing can be looked up. */}}

{{/*
Not empty if this pod looks as it does after `violet-client leave`: its process was ready, still runs, and now fails its
readiness probe. Kubernetes does not record why a probe fails, so a leave that is still under way looks the same.
*/}}
{{- define "violet.hasLeft" -}}
{{- $hasLeft := and (eq (dig "status" "phase" "" .) "Running") (not (dig "metadata" "deletionTimestamp" "" .)) -}}
{{- $unreadySince := "" -}}
{{- range dig "status" "conditions" list . -}}
  {{- if and (eq .type "Ready") (eq .status "False") }}{{ $unreadySince = .lastTransitionTime }}{{ end -}}
{{- end -}}
{{- range dig "status" "containerStatuses" list . -}}
  {{- /* On an unreachable host, the pod becomes unready while its container stays ready. The times are in UTC. */ -}}
  {{- if and (eq .name "violet") (or .ready (not .state.running) (ge .state.running.startedAt $unreadySince)) -}}
    {{- $hasLeft = false -}}
  {{- end -}}
{{- end -}}
{{- if and $hasLeft $unreadySince }}true{{ end -}}
{{- end -}}

{{/* Not empty if this pod is ready. */}}
{{- define "violet.isReady" -}}
{{- range dig "status" "conditions" list . -}}
  {{- if and (eq .type "Ready") (eq .status "True") }}true{{ end -}}
{{- end -}}
{{- end -}}

{{- define "violet.checkReplicaCount" -}}
{{- $name := include "violet.fullname" . -}}
{{- $namespace := .Release.Namespace -}}
{{- $count := int .Values.replicaCount -}}
{{- $installed := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" $namespace $name) | int -}}
{{- $surplus := untilStep $count (max $count $installed | int) 1 -}}
{{- if and (not $installed) (not (include "violet.diskless" .)) -}}
  {{- /* After `helm uninstall` or scaling to 0, only the claims show how many nodes there were. */ -}}
  {{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items -}}
    {{- $ordinal := trimPrefix (printf "data-%s-" $name) .metadata.name -}}
    {{- if and (ne $ordinal .metadata.name) (regexMatch "^[0-9]+$" $ordinal) (le $count (atoi $ordinal)) -}}
      {{- $surplus = append $surplus (atoi $ordinal) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $serving := list -}}
{{- $claims := list -}}
{{- range $surplus -}}
  {{- $podName := printf "%s-%d" $name . -}}
  {{- $pod := lookup "v1" "Pod" $namespace $podName -}}
  {{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (print "data-" $podName) -}}
  {{- if include "violet.isReady" $pod -}}
    {{- $serving = append $serving $podName -}}
  {{- else if and (dig "spec" "volumeName" "" $claim) (not $claim.metadata.deletionTimestamp) (not (include "violet.hasLeft" $pod)) -}}
    {{- /* A claim that was created for a pod that has not started is empty. */ -}}
    {{- $isPending := eq (dig "status" "phase" "" $pod) "Pending" -}}
    {{- if not (and $isPending (le $pod.metadata.creationTimestamp $claim.metadata.creationTimestamp)) -}}
      {{- $claims = append $claims $claim.metadata.name -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if $serving -}}
  {{- fail (printf "replicaCount=%d would hide the keys of %s; run `violet-client leave` in each, and wait until it is unready" $count (join ", " $serving)) -}}
{{- else if $claims -}}
  {{- fail (printf "replicaCount=%d would hide the keys in the claims %s; keep their pods until each has run `violet-client leave`, or delete the claims if their members have left or were forgotten" $count (join ", " $claims)) -}}
{{- end -}}
{{- end -}}

{{/* A host that is down can be removed: it holds up rolling updates, and only its operator can discard its directory. */}}
{{- define "violet.checkHosts" -}}
{{- $name := include "violet.fullname" . -}}
{{- if lookup "apps/v1" "DaemonSet" .Release.Namespace $name -}}
  {{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
    {{- $owner := dig "metadata" "ownerReferences" list . | first | default dict -}}
    {{- $isOwn := and (eq (get $owner "kind") "DaemonSet") (eq (get $owner "name") $name) -}}
    {{- if and $isOwn (include "violet.isReady" .) (not (hasKey $.Values.wideArea.hosts .spec.nodeName)) -}}
      {{- fail (printf "removing %s from wideArea.hosts would hide its keys; run `violet-client leave` in %s, and wait until it is unready" .spec.nodeName .metadata.name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
