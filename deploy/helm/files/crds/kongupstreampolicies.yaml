apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kongupstreampolicies.configuration.konghq.com
spec:
  group: configuration.konghq.com
  scope: Namespaced
  names:
    kind: KongUpstreamPolicy
    plural: kongupstreampolicies
    shortNames: [kup]
    categories: [kong]
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: Load balancing for the Services that name it in the annotation konghq.com/upstream-policy.
          type: object
          # Kubernetes would drop the fields that aren't listed here. Troop must see them, to use them or to reject the object.
          x-kubernetes-preserve-unknown-fields: true
          properties:
            spec:
              description: The algorithm, what it hashes, and health checks.
              type: object
              x-kubernetes-preserve-unknown-fields: true
