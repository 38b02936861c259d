# The image that tools/packaging/container/build.sh builds.
image: ringd:0.6.0
# Number of members: 1, 3 or 5 at the first start. The manual says how to add members later.
replicas: 3
# Size and class of each member's volume. The default class of the cluster is used if storageClass is empty.
storage: 10Gi
storageClass: ""
resources:
  requests: {cpu: 250m, memory: 512Mi}
# Additional flags of ringd, such as --quota-backend-bytes=4294967296.
args: []
# Name of a Secret with the password of root, and its key. If it is set, clients must authenticate.
passwordSecret: ""
passwordKey: password
# The secret with which members recognize each other. `auto` creates one at the installation, `none` uses none, and any other value
# is the name of a Secret with the key `secret`.
peerSecret: auto
# Whether to create a NetworkPolicy that closes the peer port for other pods, and opens the other ports for all.
networkPolicy: true
# Name of a PersistentVolumeClaim with the file snapshot.db, with whose data a new cluster starts.
restoreClaim: ""
# The seccomp profile. Members are faster with io_uring, which needs another profile. See the manual.
seccompProfile: {type: RuntimeDefault}
