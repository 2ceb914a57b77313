apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kongconsumergroups.configuration.konghq.com
spec:
  group: configuration.konghq.com
  scope: Namespaced
  names:
    kind: KongConsumerGroup
    plural: kongconsumergroups
    shortNames: [kcg]
    categories: [kong]
  versions:
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: A group of consumers that share plugins. It needs the annotation kubernetes.io/ingress.class.
          type: object
          # Kubernetes would drop the fields that aren't listed here. Troop must see them, to use them or to reject the object.
          x-kubernetes-preserve-unknown-fields: true
          properties:
            spec:
              description: The group's name, if it differs from the object's, and its tags.
              type: object
              x-kubernetes-preserve-unknown-fields: true
