# Before you apply this, follow README.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: troop
resources:
  - namespace.yaml
  - statefulset.yaml
  - services.yaml
  - disruption.yaml
  - network-policy.yaml
# Uncomment this if you use the Prometheus operator:
# components:
#   - monitoring
labels:
  - pairs:
      app.kubernetes.io/part-of: troop
images:
  - name: troop
    newName: registry.example.com/troop
    newTag: "0.5.0"
