apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kongconsumers.configuration.konghq.com
spec:
  group: configuration.konghq.com
  scope: Namespaced
  names:
    kind: KongConsumer
    plural: kongconsumers
    shortNames: [kc]
    categories: [kong]
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Username, type: string, jsonPath: .username}
        - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: A client of the gateway. It needs the annotation kubernetes.io/ingress.class.
          type: object
          # Kubernetes would drop the fields that aren't listed here. Troop must see them, to use them or to reject the object.
          x-kubernetes-preserve-unknown-fields: true
          properties:
            username:
              description: The consumer's unique name.
              type: string
            custom_id:
              description: The consumer's unique ID in another system.
              type: string
            credentials:
              description: The names of the Secrets with its credentials.
              type: array
              items: {type: string}
            consumerGroups:
              description: The names of the KongConsumerGroups that it belongs to.
              type: array
              items: {type: string}
