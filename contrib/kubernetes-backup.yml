# Saves and verifies a backup of the cluster in kubernetes.yml every six hours, and keeps the newest 28. To install it:
#
#   kubectl apply -f contrib/kubernetes-backup.yml                 # after setting `image` below
#   kubectl -n quorate create job first-backup --from=cronjob/quorate-backup
#
# Choose a storage class that does not fail with the volumes of the nodes, and that retains a volume without its claim.
# For a bucket instead, set BACKUPS to its URL, add the variables with its credentials, and remove the claim.
# manifests.sh generates the rest from the chart in contrib/helm.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-backups
  namespace: "quorate"
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 32Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
  namespace: "quorate"
spec:
  schedule: "17 */6 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 6
      # A run that hangs must not hold up the next one.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            # With the name of the nodes, their service and their disruption budget would count this pod.
            app.kubernetes.io/name: quorate-backup
            app.kubernetes.io/part-of: quorate
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            fsGroup: 999
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          volumes:
            - name: tmp
              emptyDir: {}
            - name: certificates
              secret:
                defaultMode: 288
                secretName: quorate-certificates
            - name: config
              configMap:
                name: quorate
            - name: files
              persistentVolumeClaim: {claimName: quorate-backups}
          containers:
            - name: backup
              command:
                - sh
                - -c
                - |
                  #!/bin/sh
                  # Saves a backup in the directory or bucket BACKUPS, and keeps the newest KEEP.
                  set -eu
                  exec quorate backup "$BACKUPS" --keep "$KEEP" --config /etc/quorate/config/cluster.toml --timeout 1m
              env:
                - {name: BACKUPS, value: "/backups/"}
                - {name: KEEP, value: "28"}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {"memory":"3Gi"}
              image: "registry.example.com/quorate:0.9.0"
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                - {name: certificates, mountPath: /etc/quorate/certificates, readOnly: true}
                - {name: config, mountPath: /etc/quorate/config, readOnly: true}
                - {name: files, mountPath: /backups}
---
# Lists the backups on request: kubectl create job NAME --from=cronjob/quorate-list
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-list
  namespace: "quorate"
spec:
  # A CronJob needs a schedule. A suspended one could change the health that Argo CD shows.
  schedule: "@yearly"
  jobTemplate:
    spec:
      ttlSecondsAfterFinished: 600
      backoffLimit: 6
      # A run that hangs must not hold up the next one.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            # With the name of the nodes, their service and their disruption budget would count this pod.
            app.kubernetes.io/name: quorate-list
            app.kubernetes.io/part-of: quorate
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            fsGroup: 999
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          volumes:
            - name: tmp
              emptyDir: {}
            - name: files
              persistentVolumeClaim: {claimName: quorate-backups}
          containers:
            - name: list
              command:
                - sh
                - -c
                - |
                  #!/bin/sh
                  # Lists the backups in BACKUPS.
                  exec quorate backup "$BACKUPS" --list
              env:
                - {name: BACKUPS, value: "/backups/"}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {"memory":"3Gi"}
              image: "registry.example.com/quorate:0.9.0"
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: tmp, mountPath: /tmp}
                - {name: files, mountPath: /backups}
