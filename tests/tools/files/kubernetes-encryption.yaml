# Makes the kube-apiserver of kubernetes_values.rs encrypt one kind. The key is "only-for-testing".
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [vaults.example.com]
  providers:
  - aescbc: {keys: [{name: tests, secret: b25seS1mb3ItdGVzdGluZw==}]}
