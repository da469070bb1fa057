# Three replicas on Kubernetes: a StatefulSet with a disk for each, and no database.
#
#   kubectl create secret generic botmesh --from-literal=secret="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply --filename cluster/kubernetes.yaml
#
# The image is that of cluster/Dockerfile.

# How the replicas find each other, also before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: botmesh
  labels: {app: botmesh}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: botmesh}
  ports:
    - {name: cluster, port: 9101, targetPort: cluster}
---
# Where webhooks and users come in: to replicas that are ready.
apiVersion: v1
kind: Service
metadata:
  name: botmesh-public
  labels: {app: botmesh}
spec:
  selector: {app: botmesh}
  ports:
    - {name: public, port: 80, targetPort: public}
---
# Of three, one may be away.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: botmesh
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: botmesh}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: botmesh
  labels: {app: botmesh}
spec:
  serviceName: botmesh
  replicas: 3
  # The first start founds the group once all three are there.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: botmesh}
  template:
    metadata:
      labels: {app: botmesh}
    spec:
      # The drain below and the stop after it.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: botmesh}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: bot
          image: botmesh
          env:
            - name: BOTMESH_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: BOTMESH_ADVERTISE, value: "$(BOTMESH_NAME).botmesh:9101"}
            - {name: BOTMESH_BOOTSTRAP_EXPECT, value: "3"}
            - name: BOTMESH_PEERS
              value: botmesh-0.botmesh:9101,botmesh-1.botmesh:9101,botmesh-2.botmesh:9101
            - {name: BOTMESH_SECRET_FILE, value: /run/secrets/botmesh/secret}
          ports:
            - {name: public, containerPort: 8101}
            - {name: cluster, containerPort: 9101}
          # A process that is merely not ready may be waiting for the others: only a dead one is started again.
          livenessProbe:
            httpGet: {path: /livez, port: cluster}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: cluster}
            periodSeconds: 2
            failureThreshold: 1
          lifecycle:
            preStop:
              exec:
                command: [bot, drain, --notice, 5s, --wait, 25s]
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /run/secrets/botmesh, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: botmesh, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 5Gi}
