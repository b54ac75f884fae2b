# A tellwire cluster that forms through the Kubernetes API. docs/reference/cluster.md has the program.
# docs/operations/kubernetes.md has the recommended setup, which uses a database URL.
#
#   kubectl create secret generic shop --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply -f shop.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: shop
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, create, update, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  # Only for `protect_oldest`. This rule lets the pods modify every pod in the namespace.
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shop
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: shop }
subjects: [{ kind: ServiceAccount, name: shop }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow # a pod that is not ready must not block a drain
  selector: { matchLabels: { app: shop } }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector: { matchLabels: { app: shop } }
  template:
    metadata:
      labels: { app: shop }
    spec:
      serviceAccountName: shop
      terminationGracePeriodSeconds: 30 # longer than the deadline of run_until_signal
      enableServiceLinks: false # a Service named shop would add variables that start with SHOP_
      securityContext: # meets the Pod Security level `restricted`
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile: { type: RuntimeDefault }
      volumes:
        - name: secret
          secret: { secretName: shop }
      topologySpreadConstraints: # so that the loss of a machine does not take the majority
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: shop } }
      containers:
        - name: shop
          image: shop:1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources: # without a CPU limit, because throttling delays leases and heartbeats
            requests: { cpu: 250m, memory: 128Mi }
            limits: { memory: 512Mi }
          volumeMounts:
            - { name: secret, mountPath: /run/secrets/shop, readOnly: true }
          ports:
            - { name: cluster, containerPort: 2551 }
            - { name: health, containerPort: 8558 }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: SHOP_SECRET_FILE, value: /run/secrets/shop/secret }
            - { name: TELLWIRE_SECRET_FILE, value: /run/secrets/shop/secret } # for the command
            - { name: SHOP_LISTEN, value: "tcp://[::]:2551" } # IPv4 and IPv6
            - { name: SHOP_ADVERTISE, value: "tcp://[$(POD_IP)]:2551" }
            - { name: SHOP_ALLOW_PLAINTEXT, value: "true" }
          startupProbe:
            httpGet: { path: /healthz, port: health }
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /healthz, port: health }
